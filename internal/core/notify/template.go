package notify

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
)

// scope is the data of a webhook's templates.
type scope struct {
	Notification
	secrets map[string]string
}

// render expands the part of Handlebars that Proxmox VE documents for webhooks: {{ VALUE }} and {{ HELPER VALUE }}.
// encode is applied to the notification's own text where no helper is named. Expanded text is never expanded again.
func (s scope) render(template string, encode func(string) string) (string, error) {
	var out strings.Builder
	for {
		text, rest, found := strings.Cut(template, "{{")
		if literal, escaped := strings.CutSuffix(text, `\`); found && escaped {
			out.WriteString(literal + "{{")
			template = rest
			continue
		}
		out.WriteString(text)
		if !found {
			return out.String(), nil
		}
		end := "}}"
		if inner, triple := strings.CutPrefix(rest, "{"); triple {
			rest, end = inner, "}}}"
		}
		expression, rest, closed := strings.Cut(rest, end)
		if !closed {
			return "", fmt.Errorf("a placeholder lacks its closing %s", end)
		}
		value, err := s.evaluate(strings.Fields(expression), encode)
		if err != nil {
			return "", err
		}
		out.WriteString(value)
		template = rest
	}
}

func (s scope) evaluate(words []string, encode func(string) string) (string, error) {
	if len(words) == 0 || len(words) > 2 || strings.ContainsAny(words[0][:1], "#/>^") {
		return "", errors.New("unsupported placeholder; use {{ VALUE }} or {{ HELPER VALUE }}, without blocks")
	}
	path := words[len(words)-1]
	value, err := s.lookup(path)
	if err != nil {
		return "", err
	}
	text, isText := value.(string)
	if !isText {
		text = toJSON(value)
	}
	switch helper := words[0]; {
	case len(words) == 1 && strings.HasPrefix(path, "secrets."):
		return text, nil
	case len(words) == 1:
		return encode(text), nil
	case helper == "json":
		return toJSON(value), nil
	case helper == "escape":
		return escapeJSON(text), nil
	case helper == "url-encode":
		return escapeURL(text), nil
	default:
		return "", fmt.Errorf("unknown helper %q; use escape, json or url-encode", helper)
	}
}

func (s scope) lookup(path string) (any, error) {
	group, name, nested := strings.Cut(path, ".")
	name = strings.Trim(name, "[]")
	switch {
	case nested && group == "fields":
		return s.Fields[name], nil
	case nested && group == "secrets":
		if value, ok := s.secrets[name]; ok {
			return value, nil
		}
		return nil, fmt.Errorf("the target has no secret named %q", name)
	}
	values := map[string]any{
		"title": s.Title, "message": s.Message, "severity": s.Severity, "timestamp": s.Time, "fields": s.Fields,
	}
	if value, ok := values[path]; ok {
		return value, nil
	}
	return nil, fmt.Errorf("unknown value %q; use title, message, severity, timestamp, fields.NAME or secrets.NAME", path)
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
