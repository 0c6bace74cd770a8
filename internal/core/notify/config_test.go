package notify

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// The files as Proxmox VE writes them.
const (
	publicFile = `# for the night shift
smtp: mail
	from-address pve@example.com
	mailto a@example.com
	mailto b@example.com
	server mail.example.com
	username pve

sendmail: mail-to-root
	mailto-user root@pam
	origin modified-builtin

webhook: hook
	method post
	url https://example.com/{{ secrets.path }}

matcher: all
	target mail
	target hook
`
	secretsFile = "smtp: mail\n\tpassword two words\n\nwebhook: hook\n\tsecret name=path,value=YWJj\n"
)

func entry(typ, name string, pairs ...string) Entry {
	e := Entry{Type: typ, Name: name, Values: map[string][]string{}}
	for pair := range slices.Chunk(pairs, 2) {
		e.Values[pair[0]] = append(e.Values[pair[0]], pair[1])
	}
	return e
}

func b64(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

func pair(name, value string) string { return Pair{name, value, true}.String() }

func change(f func(*Config) error) (public, secrets string, err error) {
	p, s, err := Change([]byte(publicFile), []byte(secretsFile), "", f)
	return string(p), string(s), err
}

func TestEditPreservesOtherConfigAndSecretEntries(t *testing.T) {
	public, secrets, err := change(func(c *Config) error {
		return errors.Join(
			c.Update(entry(TypeWebhook, "hook", "secret", "name=path", "secret", pair("key", "x")), nil),
			c.Add(entry(TypeGotify, "phone", "server", "https://g.example.com", "token", "t0ken", "disable", "1")))
	})
	testutil.Must(t, err)
	if diff := cmp.Diff(publicFile+"\ngotify: phone\n\tserver https://g.example.com\n\tdisable true\n",
		public); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(secretsFile+"\tsecret name=key,value=eA==\n\ngotify: phone\n\ttoken t0ken\n",
		secrets); diff != "" {
		t.Error(diff)
	}
}

func TestRemovingATargetRemovesItsSecrets(t *testing.T) {
	if _, _, err := change(func(c *Config) error {
		return c.Remove(TypeSMTP, "mail")
	}); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a target in use was removed: %v", err)
	}
	public, secrets, err := change(func(c *Config) error {
		return errors.Join(c.Remove(TypeMatcher, "all"), c.Remove(TypeSMTP, "mail"),
			c.Remove(TypeSendmail, "mail-to-root"))
	})
	if err != nil || strings.Contains(public+secrets, "mail") {
		t.Errorf("got %v and\n%s%s", err, public, secrets)
	}
}

func TestInvalidSettingsAreRefusedByName(t *testing.T) {
	for _, c := range [][4]string{
		{"mail", "comment", "a\n\nmatcher: b", "one line"},
		{"mail", "author", "Sauh\r\nBcc: x@example.com", "one line"},
		{"mail", "from-address", "a@example.com>\tSIZE=1", "one line"},
		{"mail", "from-address", "Sauh <a@example.com>", "not an email address"},
		{"mail", "mailto", "a@example.com, b@example.com", "not an email address"},
		{"mail", "mailto", "", "at least one recipient"},
		{"mail", "server", "mail.example.com:25", "without a port"},
		{"mail", "server", "", "is required"},
		{"mail", "port", "70000", "between"},
		{"mail", "password", "", "required with a username"},
		{"mail", "password", "space ", "whitespace"},
		{"hook", "url", "file:///etc/passwd", "https://"},
		{"hook", "url", "https://{{ fields.hostname }}.example.com/", "must not depend"},
		{"hook", "url", "https://example.com/{{ secrets.other }}", "no secret named"},
		{"hook", "header", pair("X-A", "a\r\nX-B: b"), "one line"},
		{"hook", "header", pair("X A", "a"), "the name"},
		{"hook", "header", pair("Content-Length", "1"), "automatically"},
		{"hook", "body", "{}", "base64"},
		{"hook", "url", "https://example.com/?text={{ escape title }}", "has no spaces"},
		{"hook", "url", "https://{{ url-encode (lookup fields 'type') }}/", "must not depend"},
		{"hook", "url", `https://a.example.com{{#if (eq severity "info")}}{{ severity }}{{/if}}/`, "must not depend"},
		{"hook", "body", b64(`{{#if (eq severity "warning")}}{{ json secrets.other }}{{/if}}`), "no secret named"},
		{"hook", "body", b64("{{ upper title }}"), "unknown helper"},
		{"hook", "body", b64("{{#if title}}x"), "closing"},
		{"hook", "body", b64("{{ title"), "closing"},
		{"hook", "secret", "name=new", "no value yet"},
		{"all", "target", "all", "does not exist"},
		{"all", "match-field", "type=fencing", "exact:"},
		{"all", "match-field", "regex:type=(", "missing closing"},
		{"all", "match-severity", "fatal", "unknown severity"},
		{"all", "match-calendar", "22-6", "same day"},
		{"all", "match-calendar", "someday 1-2", "day of the week"},
	} {
		typ := map[string]string{"mail": TypeSMTP, "hook": TypeWebhook, "all": TypeMatcher}[c[0]]
		_, _, err := change(func(config *Config) error { return config.Update(entry(typ, c[0], c[1], c[2]), nil) })
		if got, ok := errors.AsType[*model.InvalidError](err); !ok || got.Param != c[1] ||
			!strings.Contains(got.Msg, c[3]) {
			t.Errorf("%s=%q: got %v, want %q", c[1], c[2], err, c[3])
		}
	}
}

func TestADirectEditMayKeepErrorsButNotAddThem(t *testing.T) {
	old, err := Parse([]byte(publicFile), []byte(secretsFile))
	testutil.Must(t, err)
	for addition, want := range map[string]string{
		"\tcomment fine\n":                                              "",
		"\tmatch-severty error\n":                                       "is not a setting of matcher",
		"\ttarget nobody\n":                                             "does not exist",
		"\ttarget mail-to-root\n":                                       "",
		"gotify: gg\n\tserver https://example.com\n":                    "",
		"gotify: gg\n\tserver example.com\n":                            "expected a URL",
		"webhook: ww\n\tmethod get\n\turl {{secrets.u}}\n":              "",
		"webhook: ww\n\tmethod get\n\turl {{secrets.u}}\n\tbody e3s=\n": "expected a name",
		"gotify: mail\n":                                                "used twice",
		"gotify: gg\n\ttoken t\n":                                       "belongs in priv/",
	} {
		next, err := Parse([]byte(publicFile+addition), []byte(secretsFile))
		testutil.Must(t, err)
		if err := CheckEdit(old, next); (err == nil) != (want == "") ||
			err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", addition, err, want)
		}
	}
	if _, err := Parse(nil, []byte("password hunter2\n")); err == nil || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("a syntax error among the secrets gives %v", err)
	}
}

func TestMatchers(t *testing.T) {
	n := Notification{
		Time: time.Date(2026, 1, 4, 9, 30, 0, 0, time.UTC).Unix(), Severity: Error, // a Sunday
		Fields: map[string]string{FieldType: Fencing, FieldHostname: "db2"},
	}
	for rules, want := range map[string]bool{
		"":             true,
		"invert-match": true,
		"disable true": false,
		"match-field exact:type=failover, fencing":                    true,
		"match-field exact:type=fenc":                                 false,
		"match-field regex:hostname=^db":                              true,
		"match-field regex:job-id=.*":                                 false,
		"match-severity warning,error":                                true,
		"match-severity error;invert-match 1":                         false,
		"match-severity error;invert-match false":                     true,
		"match-severity info;match-field exact:type=fencing":          false,
		"match-severity info;match-field exact:type=fencing;mode any": true,
		"match-calendar 9:30-10":                                      true,
		"match-calendar 8-9:30":                                       false,
		"match-calendar mon..fri 0-24":                                false,
		"match-calendar mon-fri 9:00-17:00":                           false,
		"match-calendar mon-fri 9-17;invert-match true":               true,
		"match-calendar sun,tue-wed,fri 9-17":                         true,
		"match-calendar sat,sun 0-24":                                 true,
		"match-severity fatal;invert-match":                           false,
	} {
		c, err := Parse([]byte("webhook: a\nwebhook: off\n\tdisable\nmatcher: m\n\ttarget a\n\ttarget a\n"+
			"\ttarget off\n\t"+
			strings.ReplaceAll(rules, ";", "\n\t")), nil)
		testutil.Must(t, err)
		if got := c.Route(n, time.UTC); slices.Equal(got, []string{"a"}) != want || len(got) > 1 {
			t.Errorf("%q routes to %q", rules, got)
		}
	}
}

func TestUnknownTypesReportsMisspelledType(t *testing.T) {
	e := Entry{
		Values: map[string][]string{
			"match-field": {"exact:type=fencing, failovr,vzdump", "regex:type=x", "exact:vmid=1"},
		},
	}
	if got := e.UnknownTypes(); len(got) != 1 || got[0] != "failovr" {
		t.Errorf("got %q", got)
	}
}

func TestNotificationTextIsEscapedInRequest(t *testing.T) {
	const text = "a\"b\\ &x=<1>#/?\r\nX-Evil: {{ secrets.key }} é"
	n := Notification{
		Title: text, Message: text, Severity: Error, Time: 7, Fields: map[string]string{FieldJob: "100-0"},
	}
	request := func(contentType, body string) Request {
		r, err := entry(TypeWebhook, "hook", "method", "put", "secret", pair("key", "s/1"), "body", b64(body),
			"url", "https://example.com/{{ secrets.key }}?a={{ title }}&b={{url-encode message}}",
			"header", pair("Content-Type", contentType), "header", pair("X-Title", "{{ title }}")).Request(n)
		testutil.Must(t, err)
		return r
	}
	r := request("application/json", `{"a":"{{ title }}","b":"{{ escape message }}","c":"{{{ severity }}}",`+
		`"d":{{ timestamp }},"e":"{{ fields.[job-id] }}{{ fields.none }}\{{x}}","f":{{ json fields }},"g":{{ json `+
		`title }}}`)
	var got map[string]any
	testutil.Must(t, json.Unmarshal([]byte(r.Body), &got))
	want := map[string]any{
		"a": text, "b": text, "c": "error", "d": 7.0, "e": "100-0{{x}}", "f": map[string]any{"job-id": "100-0"},
		"g": text,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	u, err := url.Parse(r.URL)
	testutil.Must(t, err)
	if u.Path != "/s/1" || !cmp.Equal(u.Query(), url.Values{"a": {text}, "b": {text}}) {
		t.Errorf("the URL is %s", r.URL)
	}
	if got := r.Headers[1].Value; got != strings.ReplaceAll(text, "\r\n", "  ") {
		t.Errorf("the header is %q", got)
	}
	if form, _ := url.ParseQuery(
		request("application/x-www-form-urlencoded", "m={{message}}").Body,
	); form.Get("m") != text {
		t.Errorf("the form is %v", form)
	}
	if got := request("text/plain", "{{message}}").Body; got != text {
		t.Errorf("the plain body is %q", got)
	}
}

func TestWebhookTemplateBlocksRenderAndEscapeValues(t *testing.T) {
	hook := entry(TypeWebhook, "hook", "method", "post", "secret", pair("a.b", "s/1"),
		"url", `https://{{#if (eq severity "error")}}pager{{else}}chat{{/if}}.example.com/{{ secrets.a.b }}`,
		"header", pair("Priority", `{{#if (eq severity "error")}}5{{else}}3{{/if}}{{#if secrets.none}}!{{/if}}`),
		"header", pair("Content-Type", "application/json"),
		"body", b64(`[{{#each fields}}"{{@key}}={{this}}",{{/each}}`+
			`"{{escape (json title)}}",{{json fields.none}},"{{titel}}"]`))
	for severity, want := range map[string][2]string{Error: {"pager", "5"}, Info: {"chat", "3"}} {
		r, err := hook.Request(Notification{Title: "t", Severity: severity, Fields: map[string]string{FieldJob: `a"b`}})
		if err != nil || r.URL != "https://"+want[0]+".example.com/s/1" || r.Headers[0].Value != want[1] ||
			r.Body != `["job-id=a\"b","\"t\"","",""]` {
			t.Errorf("%s: got %+v, %v", severity, r, err)
		}
	}
	if got := hook.Warnings(); len(got) != 1 || !strings.HasPrefix(got[0], "{{ titel }} is always empty") {
		t.Errorf("the warnings are %q", got)
	}
}

func TestBuiltinEntriesSendNothingUntilTheyAreChanged(t *testing.T) {
	const name = "default-matcher"
	for _, file := range []string{"", "gotify: default-matcher\n", "matcher: default-matcher\n"} {
		if got := testutil.Value(Parse([]byte(file), nil))(t).InUse(); len(got) > 0 {
			t.Errorf("%q sends to %q", file, got)
		}
	}
	c := testutil.Value(Parse(nil, nil))(t)
	expect := func(origin string, targets ...string) {
		t.Helper()
		e, err := c.Entry(TypeMatcher, name)
		if got := c.Route(Notification{}, time.UTC); err != nil || e.Origin != origin || !slices.Equal(got, targets) {
			t.Errorf("got %+v, %v, and the targets %q", e, err, got)
		}
	}
	expect(Builtin)
	testutil.Must(t, c.Update(entry(TypeMatcher, name, "target", "mail-to-root"), nil))
	expect(ModifiedBuiltin, "mail-to-root")
	testutil.Must(t, errors.Join(c.Remove(TypeSendmail, "mail-to-root"), c.Remove(TypeMatcher, name)))
	expect(Builtin)
	testutil.Must(t, c.Add(entry(TypeGotify, "mail-to-root", "server", "https://example.com", "token", "t")))
	testutil.Must(t, c.Add(entry(TypeMatcher, name, "target", "mail-to-root")))
	if err := c.Remove(TypeGotify, "mail-to-root"); err == nil {
		t.Error("the matcher now sends to the built-in target instead of the user's")
	}
}

func TestAStoredFileBeyondTheLimitCanShrinkButNotGrow(t *testing.T) {
	large := "matcher: big\n\tcomment " + strings.Repeat("x", maxFile) + "\n"
	for name := range strings.FieldsSeq("a b c d e f g h i j k l m n o p q r s t") {
		large += "matcher: " + name + "\n" // printing adds more blank lines than a removal saves
	}
	_, _, err := Change([]byte(large), nil, "", func(c *Config) error { return c.Remove(TypeMatcher, "a") })
	testutil.Must(t, err)
	_, _, err = Change([]byte(large), nil, "", func(c *Config) error { return c.Add(entry(TypeMatcher, "new")) })
	if !errors.Is(err, model.ErrInvalid) {
		t.Errorf("it grew: %v", err)
	}
}
