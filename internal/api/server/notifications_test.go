package server_test

import (
	"net/http/httptest"
	"strings"
	"testing"

	agentnotify "sauh.dev/sauh/internal/agent/admin/notify"
	"sauh.dev/sauh/internal/agent/admin/notify/notifytest"
	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/notify"
)

func TestNotificationEndpoints(t *testing.T) {
	n, hook := demotest.New(t), &notifytest.Webhook{}
	receiver := httptest.NewServer(hook)
	t.Cleanup(receiver.Close)
	n.Put(agentnotify.ConfigKey, "sendmail: mail-to-root\n\tmailto-user root@pam\n")
	n.Put(state.ReplicationCfgKey, "local: 100-0\n\ttarget n2\n\tcomment at night\n")
	n.Put(agentnotify.StateKey, string(state.MustJSON(notify.State{
		Sender: "n2", Queue: []notify.Queued{{To: []string{"hook"}}},
		Targets: map[string]notify.TargetStatus{"hook": {Failures: 3, FailingSince: demotest.Start, Error: "refused"}},
	})))
	transcript(t, "notifications", n, strings.ReplaceAll(`
GET ~
GET ~/endpoints
POST ~/endpoints/webhook {"name":"hook","method":"post","url":"https://example.com/{{secrets.a}}","header":["name=X-A,value=YQ=="],"secret":["name=a,value=c2VjcmV0"]}
POST ~/endpoints/smtp name=mail&server=example.com&port=2525&username=u&password=secret&from-address=a@example.com&mailto=b@example.com&mailto=c@example.com
POST ~/endpoints/gotify name=phone&server=https://example.com&token=secret&disable=1
POST ~/endpoints/sendmail name=local
POST ~/endpoints/sendmail name=local&mailto=root
PUT ~/matchers/default-matcher target=phone
GET ~/matchers/default-matcher
DELETE ~/matchers/default-matcher
POST ~/matchers name=hook
POST ~/matchers name=all&target=hook&target=mail&match-severity=warning,error&invert-match=1
PUT ~/endpoints/webhook/hook secret=name%3Da&comment=chat&delete=header&delete=body
PUT ~/endpoints/webhook/hook delete=secret
PUT ~/endpoints/webhook/hook comment=late&digest=00
PUT ~/endpoints/smtp/hook comment=other
PUT ~/endpoints/smtp/mail delete=colour
PUT ~/matchers/all {"delete":["invert-match"],"target":["hook"]}
GET ~/endpoints/webhook
GET ~/endpoints/smtp/mail
GET ~/endpoints/gotify/phone
GET ~/endpoints/sendmail
GET ~/matchers/all
GET ~/matchers/none
GET ~/targets
GET ~/matcher-fields
POST ~/targets/all/test
DELETE ~/endpoints/webhook/hook
DELETE ~/endpoints/sendmail/mail-to-root
GET /sauh/notifications
`, "~", "/cluster/notifications"))
	srv := serve(t, n)
	for line, want := range map[string]string{
		"GET /cluster/notifications/matcher-field-values": `{"comment":"at night","field":"job-id","value":"100-0"}`,
		"GET /sauh/doctor": `"reason":"target hook: refused"`,
	} {
		if got := exchange(t, srv, line); !strings.Contains(got, want) {
			t.Errorf("no %s in %s", want, got)
		}
	}

	// The configuration's digests depend on the URL, so the transcript cannot have the receiver's.
	for _, line := range []string{
		"PUT /cluster/notifications/endpoints/webhook/hook url=" + receiver.URL,
		"POST /cluster/notifications/targets/hook/test",
	} {
		if got := exchange(t, srv, line); !strings.HasSuffix(got, "< 200 OK\n< {\"data\":null}\n") {
			t.Fatal(got)
		}
	}
	if got := hook.Requests(); len(got) != 1 {
		t.Errorf("the webhook received %+v", got)
	}
}
