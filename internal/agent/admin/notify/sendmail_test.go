package notify_test

import (
	"io"
	"mime"
	"mime/multipart"
	"net/mail"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	core "sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/testutil"
)

// fakeSendmail installs a program that records its last call, and returns a function that reads that record.
func (n *node) fakeSendmail() (last func() (args, message string)) {
	n.Sendmail = filepath.Join(n.t.TempDir(), "sendmail")
	const script = "#!/bin/sh\n{ echo \"$*\"; cat; } >\"$0.new\" && mv \"$0.new\" \"$0.out\"\n"
	testutil.Must(n.t, os.WriteFile(n.Sendmail, []byte(script), 0o700))
	return func() (string, string) {
		text, _ := os.ReadFile(n.Sendmail + ".out")
		args, message, _ := strings.Cut(string(text), "\n")
		return args, message
	}
}

func (c *cluster) putFile(n *node, file, text string) {
	c.put(model.ConfigPrefix+file, text)
	testutil.Must(c.t, state.AwaitCached(c.t.Context(), c.store, n.Cache, model.ConfigPrefix+file))
}

func TestSendmailGetsTheSenderTheRecipientsAndTheTemplatesText(t *testing.T) {
	c := newCluster(t)
	n := c.node("n1")
	last := n.fakeSendmail()
	r := n.deliver("mail-to-root")
	args, text := last()
	m := testutil.Value(mail.ReadMessage(strings.NewReader(text)))(t)
	if !r.Sent || args != "-i -f root@n1 -- root@example.com" || m.Header.Get("Bcc") != "" ||
		strings.Contains(text, "\r") {
		t.Errorf("got %+v, %q and %q", r, args, text)
	}

	n.add(core.TypeSendmail, "local", "mailto", "root", "mailto", "ops@example.com")
	c.putFile(n, "datacenter.cfg", "email_from: pve@example.com\n")
	c.putFile(n, core.TemplateDir+"test-subject.txt.hbs", "Hello {{ target }}\n")
	c.putFile(n, core.TemplateDir+"test-body.html.hbs", "<b>{{ target }}</b>")
	testutil.Must(t, n.TestTarget(t.Context(), "local"))
	args, text = last()
	m = testutil.Value(mail.ReadMessage(strings.NewReader(text)))(t)
	_, params, _ := mime.ParseMediaType(m.Header.Get("Content-Type"))
	parts := multipart.NewReader(m.Body, params["boundary"])
	next := func() string { return string(testutil.Value(io.ReadAll(testutil.Value(parts.NextPart())(t)))(t)) }
	if args != "-i -f pve@example.com -- root ops@example.com" || m.Header.Get("Subject") != "Hello local" ||
		!strings.HasPrefix(next(), "This is a test") || next() != "<b>local</b>\n" {
		t.Errorf("got %q and %q", args, text)
	}

	unused := !n.UsesSendmail()
	n.add(core.TypeMatcher, "all", "target", "local")
	if !unused || !n.UsesSendmail() {
		t.Error("sendmail must count as used once a matcher has a sendmail target")
	}

	n.Sendmail += "-missing"
	if r := n.deliver("local"); r.Sent || !strings.Contains(r.Error, "is not installed; install a mail server") {
		t.Errorf("without the program: %+v", r)
	}
}
