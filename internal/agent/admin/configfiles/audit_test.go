package configfiles_test

import (
	"log/slog"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/testutil"
)

func TestFileWritesAreInTheAuditLog(t *testing.T) {
	n, log := agenttest.NewNode(t), &strings.Builder{}
	n.Member.ConfigFiles.Log = slog.New(slog.NewTextHandler(log, nil))
	testutil.Must(t, write(n, "user.cfg", "user:joe@pve:1:0::::::\n"))
	if err := write(n, "storage.cfg", "dir nas"); err == nil {
		t.Error("invalid content was written")
	}
	if strings.Contains(log.String(), "dir nas") {
		t.Errorf("the log quotes what was written:\n%s", log)
	}
	testutil.Must(t, n.Member.ConfigFiles.Delete(t.Context(), "user.cfg", configfs.Any))
	if err := n.Member.ConfigFiles.Rename(t.Context(), "nodes/n1/qemu-server/100.conf", "a"); err == nil {
		t.Error("a guest configuration was renamed")
	}
	for _, want := range []string{"method=PUT path=user.cfg", "method=DELETE path=user.cfg"} {
		if !strings.Contains(log.String(), "msg=audit user=root@pam from=file "+want+" result=OK\n") {
			t.Errorf("no %q in\n%s", want, log)
		}
	}
	for path, reason := range map[string]string{
		"PUT path=storage.cfg":                      "rejected",
		"DELETE path=nodes/n1/qemu-server/100.conf": "cannot rename the configuration file of guest 100",
	} {
		_, result, refused := strings.Cut(log.String(), "msg=audit user=root@pam from=file method="+path+" result=")
		if result, _, _ = strings.Cut(result, "\n"); !refused || !strings.Contains(result, reason) {
			t.Errorf("%s was refused, and the log says %q:\n%s", path, result, log)
		}
	}
}
