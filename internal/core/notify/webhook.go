package notify

import (
	"cmp"
	"encoding/base64"
	"html"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/handlebars"
	"sauh.dev/sauh/internal/core/model"
)

// Pair is a header or a secret of a webhook. The API and the files write it as name=NAME,value=BASE64.
type Pair struct {
	Name, Value string
	HasValue    bool
}

// String encodes p.
func (p Pair) String() string {
	if !p.HasValue {
		return "name=" + p.Name
	}
	return "name=" + p.Name + ",value=" + base64.StdEncoding.EncodeToString([]byte(p.Value))
}

// pairName matches what HTTP allows as the name of a header.
var pairName = regexp.MustCompile("^[\\w.!#$%&'*+^`|~-]+$")

// ParsePair decodes a value of the setting key. Its errors do not quote the text, which may be a secret.
func ParsePair(key, text string) (Pair, error) {
	var p Pair
	for part := range strings.SplitSeq(text, ",") {
		name, value, _ := strings.Cut(part, "=")
		value = strings.Trim(value, `"`)
		decoded, err := base64.StdEncoding.DecodeString(value)
		switch {
		case name == "name":
			p.Name = value
		case name == "value" && err == nil:
			p.Value, p.HasValue = string(decoded), true
		default:
			return Pair{}, model.Invalidf(key, "expected name=NAME,value=BASE64")
		}
	}
	if !pairName.MatchString(p.Name) {
		return Pair{}, model.Invalidf(key, "the name must consist of letters, digits, '.', '-' and '_'")
	}
	return p, nil
}

// keepSecret gives a secret without a value the one that it has in old.
func keepSecret(text string, old []string) (string, error) {
	p, err := ParsePair("secret", text)
	if err != nil || p.HasValue {
		return p.String(), err
	}
	for _, line := range old {
		if was, err := ParsePair("secret", line); err == nil && was.Name == p.Name {
			return line, nil
		}
	}
	return "", model.Invalidf("secret", "'%s' has no value yet; specify one", p.Name)
}

// Request is the HTTP request that delivers a notification.
type Request struct {
	Method, URL, Body string
	Headers           []Pair
}

// Request builds the request of a webhook or Gotify target.
func (e Entry) Request(n Notification) (Request, error) {
	if e.Type == TypeGotify {
		return e.gotify(n)
	}
	return e.webhook(newScope(n))
}

func (e Entry) webhook(s *scope) (Request, error) {
	r := Request{Method: strings.ToUpper(e.Get("method"))}
	if !slices.Contains([]string{"post", "put", "get"}, e.Get("method")) {
		return r, model.Invalidf("method", "use post, put or get")
	}
	secrets := map[string]any{}
	for _, line := range e.Values["secret"] {
		p, err := ParsePair("secret", line)
		if err != nil {
			return r, err
		}
		if _, twice := secrets[p.Name]; twice {
			return r, model.Invalidf("secret", "'%s' is defined twice", p.Name)
		}
		secrets[p.Name] = handlebars.Literal(p.Value)
	}
	s.data["secrets"] = secrets
	body, err := base64.StdEncoding.DecodeString(e.Get("body"))
	if err != nil {
		return r, model.Invalidf("body", "must be encoded in base64")
	}
	var urlErr, headerErr error
	r.URL, urlErr = s.url(e.Get("url"))
	r.Headers, headerErr = s.headers(e.Values["header"])
	r.Body, err = s.render(string(body), bodyEncoding(r.Headers))
	return r, mostSevere(urlErr, headerErr, invalid("body", "", err))
}

// completeHost matches a URL up to the character after its host.
var completeHost = regexp.MustCompile(`^[^/]*//[^/?]*[/?]`)

// url keeps the notification's text out of the host, which receives the secrets.
func (s *scope) url(template string) (string, error) {
	text, err := s.render(template, escapeURL)
	if err != nil {
		return "", invalid("url", "", err)
	}
	mark := func(string) string { return "\x00" }
	marked, err := s.renderWith(template, mark, mark)
	if fixed, _, varies := strings.Cut(marked, "\x00"); err != nil || varies && !completeHost.MatchString(fixed) {
		return "", model.Invalidf("url", "the host must not depend on the notification's text; select it with {{#if}}")
	}
	return text, checkURL("url", text)
}

func checkURL(key, text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || strings.Contains(text, " ") {
		return model.Invalidf(key, "expected a URL that begins with https:// or http:// and has no spaces")
	}
	return nil
}

// maxHeaders bounds all headers of a request together, in bytes.
const maxHeaders = handlebars.MaxOutput

func (s *scope) headers(lines []string) (out []Pair, missing error) {
	size := 0
	for _, line := range lines {
		p, err := ParsePair("header", line)
		if err != nil {
			return nil, err
		}
		if p.Value != OneLine(p.Value) {
			return nil, model.Invalidf("header", "%s needs a value of one line without control characters", p.Name)
		}
		if slices.Contains([]string{"content-length", "transfer-encoding"}, strings.ToLower(p.Name)) {
			return nil, model.Invalidf("header", "%s is set automatically; omit it", p.Name)
		}
		p.Value, err = s.render(p.Value, OneLine)
		if err = invalid("header", p.Name+": ", err); err != nil && !lacksSecret(err) {
			return nil, err
		}
		if size += len(p.Value); size > maxHeaders {
			return nil, model.Invalidf("header", "the headers exceed %d MiB; use fewer placeholders", maxHeaders>>20)
		}
		p.Value = OneLine(p.Value) // a secret may have a line break too
		out, missing = append(out, p), cmp.Or(missing, err)
	}
	return out, missing
}

// bodyEncoding returns the encoding under which a notification's text cannot change the structure of the body.
func bodyEncoding(headers []Pair) func(string) string {
	for _, h := range headers {
		switch value := strings.ToLower(h.Value); {
		case !strings.EqualFold(h.Name, "Content-Type"):
		case strings.Contains(value, "json"):
			return escapeJSON
		case strings.Contains(value, "x-www-form-urlencoded"):
			return escapeURL
		case strings.Contains(value, "xml"), strings.Contains(value, "html"):
			return html.EscapeString
		}
	}
	return verbatim
}

func (e Entry) gotify(n Notification) (Request, error) {
	priority := map[string]int{Info: 1, Notice: 3, Warning: 5, Error: 9}[n.Severity]
	return Request{
		Method: "POST", URL: strings.TrimRight(e.Get("server"), "/") + "/message",
		Headers: []Pair{
			{Name: "Content-Type", Value: "application/json"}, {Name: "X-Gotify-Key", Value: e.Get("token")},
		},
		Body: toJSON(map[string]any{"title": n.Title, "message": n.Message, "priority": priority}),
	}, checkURL("server", e.Get("server"))
}

// Mask removes the secrets of a target from an error text, which may quote a request or a server's reply.
func (e Entry) Mask(text string) string {
	secrets := []string{e.Get("password"), e.Get("token")}
	for _, line := range e.Values["secret"] {
		p, _ := ParsePair("secret", line) // an invalid one is never sent
		secrets = append(secrets, p.Value)
	}
	slices.SortFunc(secrets, func(a, b string) int { return cmp.Compare(len(b), len(a)) }) // one may contain another
	var pairs []string
	for _, s := range secrets {
		if s == "" {
			continue
		}
		encoded := base64.StdEncoding.EncodeToString
		plainAuth := encoded([]byte("\x00" + e.Get("username") + "\x00" + s))
		for _, form := range []string{plainAuth, encoded([]byte(s)), escapeURL(s), escapeJSON(s), s} {
			pairs = append(pairs, form, "<masked>")
		}
	}
	return strings.NewReplacer(pairs...).Replace(text)
}
