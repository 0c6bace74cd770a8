//go:build lab

package labtest

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/admin/notify/notifytest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
)

// listenInLab listens on the lab's own address in the management network.
func (r *testLab) listenInLab() (l net.Listener, host, port string) {
	r.t.Helper()
	testutil.Must(r.t, r.inNetwork(func() (err error) {
		l, err = new(net.ListenConfig).Listen(r.t.Context(), "tcp", lab.SupervisorAddress+":0")
		return err
	}))
	host, port, _ = net.SplitHostPort(l.Addr().String())
	return l, host, port
}

func (r *testLab) notificationStatus(node string) api.NotificationStatus {
	r.t.Helper()
	st, err := r.API(node).NotificationStatus(r.ctx(waitTimeout))
	testutil.Must(r.t, err)
	return st
}

// The node that fails is also the one that sends the notifications.
func TestALostNodeAndItsFailoverAreNotified(t *testing.T) {
	const page = "notifications.md"
	r := open(t)
	hook, mail := new(notifytest.Webhook), &notifytest.SMTP{Mechanism: "PLAIN", User: "sauh", Password: "pass word"}
	l, _, _ := r.listenInLab()
	server := &http.Server{Handler: hook}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	mailListener, host, port := r.listenInLab()
	mail.Serve(t, mailListener)

	r.Shell("n1", "echo 'pass word' >/run/password; echo t0ken >/run/token")
	r.HowTo(page, "Send to a webhook").Run("n1", "https://chat.example.com", "http://"+l.Addr().String())
	r.HowTo(page, "Send email").Run("n1", "smtp.example.com", host, "starttls", "insecure --port "+port,
		"/root/smtp-password", "/run/password")
	if got := hook.Requests(); len(got) != 1 || !json.Valid([]byte(got[0].Body)) || len(mail.Mails()) != 1 {
		t.Fatalf("the test notifications were %+v and %+v", got, mail.Mails())
	}
	r.HowTo(page, "Customize a webhook").Run("n1", "/root/chat-token", "/run/token")
	r.HowTo(page, "Choose what is sent").Run("n2")

	var sender string
	r.Eventually("a node is the sender", waitTimeout, func() error {
		if sender = r.notificationStatus("n1").Sender; sender == "" {
			return fmt.Errorf("no sender")
		}
		return nil
	})
	survivor := slices.DeleteFunc(nodes(), func(n string) bool { return n == sender })[0]
	r.Guest(100).On(sender).WithHA()
	r.PowerOff(sender)

	fenced, failover := "[rt] Node "+sender+" was fenced", "[rt] Failover of guest 100 from node "+sender
	const unprotected = "[rt] HA guest 100 is unprotected" // the next failure would break quorum
	received := func(title string) (texts []string) {
		for _, request := range hook.Requests()[1:] {
			var body struct{ Text string }
			if err := json.Unmarshal([]byte(request.Body), &body); err != nil ||
				request.Header.Get("Authorization") != "Bearer t0ken" {
				t.Fatalf("got %+v: %v", request, err)
			}
			if strings.HasPrefix(body.Text, title) {
				texts = append(texts, body.Text)
			}
		}
		return texts
	}
	// The notification from `sauh doctor` comes last, so by then a repeated notification would have arrived.
	for _, title := range []string{fenced, failover, unprotected, "[rt] " + sender + ": A node is offline"} {
		r.Eventually(title, waitTimeout, func() error {
			if len(received(title)) == 0 {
				return fmt.Errorf("got %q", received(""))
			}
			return nil
		})
		t.Logf("%s: %s", clock(), received(title)[0])
	}
	if len(received(fenced)) != 1 || len(received(failover)) != 1 ||
		!strings.Contains(received(failover)[0], "(probe100): started on") {
		t.Errorf("the webhook got %q", received(""))
	}
	if len(received(unprotected)) != 1 || len(received("[rt] HA guest 100 is down")) > 0 {
		t.Errorf("the webhook got %q", received(""))
	}
	if out := r.Sauh(survivor, "doctor").out; !strings.Contains(out, "[ha-unprotected]") {
		t.Errorf("doctor output:\n%s", out)
	}
	metrics := ""
	for _, node := range slices.DeleteFunc(nodes(), func(n string) bool { return n == sender }) {
		metrics += r.Shell(node, "curl -s --unix-socket /run/sauh/api.sock http://localhost/metrics | grep ^sauh_ha_")
	}
	if strings.Count(metrics, `sauh_ha_verdict{verdict="unprotected",vmid="100"} 1`) != 1 {
		t.Errorf("the metrics are:\n%s", metrics)
	}
	var subjects []string
	for _, m := range mail.Mails() {
		subjects = append(subjects, m.Subject)
	}
	if !slices.Contains(subjects, fenced) || slices.Contains(subjects, failover) { // the latter is only a warning
		t.Errorf("the mail server got %q", subjects)
	}
	status := r.HowTo(page, "Check the delivery").Run(survivor)
	if t.Log(status); strings.Contains(status, sender) || strings.Contains(status, "failing") {
		t.Error("the status names the lost node or a failing target")
	}
}
