package notify

import (
	"bytes"
	"encoding/json"
	"net/url"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/handlebars"
)

// scope is the data of a template.
type scope struct {
	data    map[string]any
	helpers map[string]handlebars.Helper
	// unknown collects the names that templates used and that no notification has.
	unknown []string
}

func newScope(n Notification) *scope {
	fields := map[string]any{}
	for name, value := range n.Fields {
		fields[name] = value
	}
	return &scope{
		data: map[string]any{
			"title": n.Title, "message": n.Message, "severity": n.Severity, "timestamp": n.Time, "fields": fields,
		},
		helpers: map[string]handlebars.Helper{
			"json":       encoder(toJSON),
			"escape":     encoder(func(v any) string { return escapeJSON(textOf(v)) }),
			"url-encode": encoder(func(v any) string { return escapeURL(textOf(v)) }),
		},
	}
}

// encoder returns a helper whose result is not encoded again.
func encoder(encode func(any) string) handlebars.Helper {
	return func(value any) (any, error) {
		switch value := value.(type) {
		case error:
			return nil, value
		case handlebars.Literal:
			return handlebars.Literal(encode(value)), nil
		}
		return handlebars.Safe(encode(value)), nil
	}
}

// render expands a template. encode is applied to the notification's own text, unless a helper has encoded it.
func (s *scope) render(template string, encode func(string) string) (string, error) {
	return s.renderWith(template, encode, verbatim)
}

// renderWith also applies encoded, to the notification's text that a helper has encoded.
func (s *scope) renderWith(template string, encode, encoded func(string) string) (string, error) {
	return handlebars.Render(template, s.data, handlebars.Options{
		Helpers: s.helpers, Undefined: s.undefined,
		Print: func(value any) (string, error) {
			switch value := value.(type) {
			case error:
				return "", value
			case handlebars.Literal:
				return string(value), nil
			case handlebars.Safe:
				return encoded(string(value)), nil
			}
			return encode(textOf(value)), nil
		},
	})
}

// undefined makes a missing secret an error where it is written, because the request could reach the wrong address.
func (s *scope) undefined(path string) any {
	if name, ok := strings.CutPrefix(path, "secrets."); ok {
		return missingSecret(name)
	}
	if !strings.HasPrefix(path, "fields.") && !slices.Contains(s.unknown, path) && len(s.unknown) < maxUnknown {
		s.unknown = append(s.unknown, path)
	}
	return ""
}

// maxUnknown bounds the warnings about one target or template.
const maxUnknown = 10

func verbatim(text string) string { return text }

func textOf(value any) string {
	if text, ok := handlebars.Text(value); ok || value == nil {
		return text
	}
	return toJSON(value)
}

func toJSON(value any) string {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	_ = e.Encode(value) // strings, numbers and maps of them always encode
	return strings.TrimSuffix(b.String(), "\n")
}

func escapeJSON(text string) string {
	quoted := toJSON(text)
	return quoted[1 : len(quoted)-1]
}

func escapeURL(text string) string { return strings.ReplaceAll(url.QueryEscape(text), "+", "%20") }
