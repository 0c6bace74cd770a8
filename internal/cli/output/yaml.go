package output

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"regexp"

	"go.yaml.in/yaml/v4"
)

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

// YAML writes the JSON encoding of v as YAML, with the same keys in the same order and the same numbers.
func YAML(w io.Writer, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	tokens := json.NewDecoder(bytes.NewReader(text))
	tokens.UseNumber()
	node, err := yamlNode(tokens)
	if err != nil {
		return err
	}
	// Scripts read the output by line, so long values must not wrap.
	enc, err := yaml.NewDumper(w, yaml.WithV3Defaults(), yaml.WithIndent(2), yaml.WithLineWidth(-1))
	if err != nil {
		return err
	}
	if err := enc.Dump(node); err != nil {
		return err
	}
	return enc.Close()
}

// yamlNode converts the next JSON value. Decoding into a map instead would lose the order of the keys.
func yamlNode(tokens *json.Decoder) (*yaml.Node, error) {
	token, err := tokens.Token()
	if err != nil {
		return nil, err
	}
	node := &yaml.Node{Kind: yaml.ScalarNode}
	switch v := token.(type) {
	case json.Delim:
		node.Kind = yaml.SequenceNode
		if v == '{' {
			node.Kind = yaml.MappingNode
		}
		for tokens.More() { // the keys and values of a mapping alternate, in both formats
			child, err := yamlNode(tokens)
			if err != nil {
				return nil, err
			}
			node.Content = append(node.Content, child)
		}
		_, err = tokens.Token() // the closing bracket
	case string:
		node.Value = v
		if !yamlWords.MatchString(v) || yamlKeyword.MatchString(v) {
			node.Style = yaml.DoubleQuotedStyle
		}
	case nil:
		node.Value = "null"
	default:
		node.Value = fmt.Sprint(v)
	}
	return node, err
}

// Only ordinary words are written without quotes. The encoder's own choice for a node follows YAML 1.2, but YAML 1.1
// parsers such as PyYAML read yes as a boolean and 1:30 as a number.
var (
	yamlWords   = regexp.MustCompile(`^[A-Za-z/][A-Za-z0-9_./@+-]*( [A-Za-z0-9_./@+-]+)*$`)
	yamlKeyword = regexp.MustCompile(`(?i)^(y|n|yes|no|on|off|true|false|null|nan|inf)$`)
)
