package configfiles_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/testutil"
)

func TestNotificationFilesFromProxmoxVECanBeCopiedInAnyOrder(t *testing.T) {
	files := map[string]string{
		"notifications.cfg": `gotify: phone
        server https://gotify.example.com

smtp: relay
        mailto-user root@pam
        from-address pve1@example.com
        username pve1
        server mail.example.com

webhook: ntfy
        method post
        url https://ntfy.example.com/{{ secrets.channel }}

matcher: default-matcher
        match-calendar mon-fri 9-17
        target mail-to-root
        target phone
`,
		"priv/notifications.cfg": "gotify: phone\n\ttoken t\nsmtp: relay\n\tpassword p\n" +
			"webhook: ntfy\n\tsecret name=channel,value=YQ==\n",
	}
	n := agenttest.NewNode(t)
	for _, step := range []struct {
		file     string
		empty    bool
		warnings int
	}{
		{"notifications.cfg", false, 3},
		{"priv/notifications.cfg", false, 0},
		{"priv/notifications.cfg", true, 3},
		{"notifications.cfg", true, 0},
		{"priv/notifications.cfg", false, 0},
		{"notifications.cfg", false, 0},
	} {
		text := files[step.file]
		if step.empty {
			text = ""
		}
		testutil.Must(t, write(n, step.file, text))
		got := n.Member.ConfigFiles.Warnings(step.file)
		if len(got) != step.warnings ||
			strings.Count(strings.Join(got, ""), "copy priv/notifications.cfg") != len(got) {
			t.Errorf("%+v: the warnings are %q", step, got)
		}
	}
	const template = "notification-templates/default/vzdump-body.txt.hbs"
	testutil.Must(t, write(n, template, "{{#if error}}"))
	if got := n.Member.ConfigFiles.Warnings(template); len(got) != 1 {
		t.Errorf("the warnings about a broken template are %q", got)
	}
}
