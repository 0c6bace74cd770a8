package cli

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
)

func TestBackupCreateReportsOnceThatItCannotFollowATask(t *testing.T) {
	h := server.New(demotest.New(t).Backend, server.Options{})
	m, out, errOut := newProgram(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasSuffix(r.URL.Path, "/vzdump"):
			fmt.Fprint(w, `{"data":"UPID:n1:00000001:00000001:00000001:vzdump:100:root@pam:"}`)
		case strings.Contains(r.URL.Path, "/tasks/"):
			w.WriteHeader(http.StatusInternalServerError)
			fmt.Fprint(w, `{"message":"the node is gone"}`)
		default:
			h.ServeHTTP(w, r)
		}
	}), 0)
	status := m.Run(t.Context(), []string{"backup", "create", "100", "--storage", "nas"})
	if status == 0 || strings.Count(errOut.String(), "the node is gone") != 1 {
		t.Errorf("status %d, %s%s", status, out, errOut)
	}
}
