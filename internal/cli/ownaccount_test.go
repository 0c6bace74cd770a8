package cli

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli/ptytest"
	"sauh.dev/sauh/internal/testutil"
)

func TestDisablingYourOwnAccountAsksOnATerminal(t *testing.T) {
	for _, c := range []struct {
		args, typed string
		disabled    bool
	}{{"root@pam", "no\n", false}, {"root@pam", "yes\n", true}, {"root@pam --yes", "", true}} {
		b := demotest.New(t).Backend
		m, _, errOut := newProgram(t, server.New(b, server.Options{}), 0)
		master, slave := ptytest.Open(t)
		testutil.Value(master.WriteString(c.typed))(t)
		m.Env.Stdin = slave
		status := m.Run(t.Context(), strings.Fields("user disable "+c.args))
		enabled := testutil.Value(b.Access.AccessDB())(t).Users["root@pam"].Enabled
		prompted := strings.Contains(errOut.String(), "your own account")
		if enabled == c.disabled || (status == 0) != c.disabled || prompted != (c.typed != "") {
			t.Errorf("%+v: status %d, enabled %t, %q", c, status, enabled, errOut)
		}
	}
}
