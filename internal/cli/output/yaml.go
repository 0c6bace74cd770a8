package output

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
)

// YAML writes v as it would stand in JSON, in YAML: the same keys in the same order. Whatever is not plainly a word stands in quotes, in which JSON is YAML.
func YAML(w io.Writer, v any) error {
	text, err := compactJSON(v)
	if err != nil {
		return err
	}
	y := yamlWriter{tokens: json.NewDecoder(bytes.NewReader(text))}
	y.tokens.UseNumber()
	if err := y.value(0, false); err != nil {
		return err
	}
	_, err = io.WriteString(w, strings.TrimLeft(y.out.String(), "\n "))
	return err
}

func compactJSON(v any) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	err := enc.Encode(v)
	return bytes.TrimSpace(b.Bytes()), err
}

type yamlWriter struct {
	tokens *json.Decoder
	out    strings.Builder
}

// value writes what follows "key:" or "-" whose own lines begin after indent blanks. Behind a dash an object begins on the same line.
func (y *yamlWriter) value(indent int, dash bool) error {
	token, err := y.tokens.Token()
	if err != nil {
		return err
	}
	delim, nested := token.(json.Delim)
	if !nested {
		text, err := yamlScalar(token)
		y.out.WriteString(" " + text + "\n")
		return err
	}
	if !y.tokens.More() {
		y.out.WriteString(map[json.Delim]string{'{': " {}\n", '[': " []\n"}[delim])
		_, err := y.tokens.Token()
		return err
	}
	begin := strings.Repeat(" ", indent)
	if delim == '{' && dash {
		y.out.WriteString(" ")
	} else {
		y.out.WriteString("\n" + begin)
	}
	for first := true; y.tokens.More(); first = false {
		if !first {
			y.out.WriteString(begin)
		}
		if err := y.entry(delim, indent); err != nil {
			return err
		}
	}
	_, err = y.tokens.Token()
	return err
}

// entry writes one key with its value, or one element of a list.
func (y *yamlWriter) entry(of json.Delim, indent int) error {
	if of == '[' {
		y.out.WriteString("-")
		return y.value(indent+2, true)
	}
	key, err := y.tokens.Token()
	if err != nil {
		return err
	}
	text, err := yamlScalar(key)
	if err != nil {
		return err
	}
	y.out.WriteString(text + ":")
	return y.value(indent+2, false)
}

func yamlScalar(token json.Token) (string, error) {
	switch v := token.(type) {
	case nil:
		return "null", nil
	case string:
		if plain := regexp.MustCompile(`^[A-Za-z/][A-Za-z0-9_./@+-]*( [A-Za-z0-9_./@+-]+)*$`); plain.MatchString(v) && !isYAMLWord(v) {
			return v, nil
		}
		quoted, err := compactJSON(v)
		return strings.ReplaceAll(string(quoted), "\x7f", `\x7f`), err
	}
	return fmt.Sprint(token), nil
}

// isYAMLWord says that some reader of YAML takes a word for something else than itself.
func isYAMLWord(s string) bool {
	return slices.Contains([]string{"y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf"}, strings.ToLower(s))
}

// Encode writes v in the given format, "json" or "yaml".
func Encode(w io.Writer, format string, v any) error {
	if format == "yaml" {
		return YAML(w, v)
	}
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	enc.SetEscapeHTML(false)
	return enc.Encode(v)
}
