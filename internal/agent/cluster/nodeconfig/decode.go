package nodeconfig

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/textfile"
)

// Unmarshal decodes the content of agent.json into v, in whatever encoding an editor saved it.
func Unmarshal(data []byte, v any) error {
	data, err := textfile.Clean(data)
	if err != nil {
		return err
	}
	err = json.Unmarshal(data, v)
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		line := 1 + bytes.Count(data[:max(0, syntax.Offset-1)], []byte("\n"))
		return textfile.Explain(data, &model.InvalidError{Param: "invalid JSON", Line: line, Msg: syntax.Error()})
	}
	return err
}

// unknownKeys returns the keys of agent.json that [Config] does not have. Like package json, it ignores case.
func unknownKeys(data []byte) []string {
	var keys map[string]any
	_ = Unmarshal(data, &keys) // the caller has decoded it
	for _, field := range reflect.VisibleFields(reflect.TypeFor[Config]()) {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		maps.DeleteFunc(keys, func(key string, _ any) bool { return strings.EqualFold(key, name) })
	}
	return slices.Sorted(maps.Keys(keys))
}
