package server_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
)

// n2 responds, n3 does not.
func TestDoctorEndpoints(t *testing.T) {
	n1, n2, _ := pair(t)
	n1.SetOnline("n3")
	n1.Seen.Guard = &doctor.Guard{Responds: true, Grade: "none"}
	n2.Seen = doctor.Node{Name: "n2", Agent: true, Member: true, NoUplink: "vmbr0: no carrier"}
	transcript(t, "doctor", n1, `
GET /sauh/doctor
GET /sauh/doctor?node=n2
GET /sauh/doctor?node=n3
GET /sauh/doctor?node=n9
GET /sauh/nodes/n1/doctor
GET /sauh/nodes/n2/doctor
GET /sauh/nodes/n3/doctor
GET /sauh/nodes/n9/doctor
`)
}

// Guest 101 is on the target of its only job, guest 102 has another one as well.
func TestDoctorReportsUnreplicatedGuest(t *testing.T) {
	n1, _, front := pair(t)
	n1.ShowJobs([]api.Replication{
		{ID: "101-0", Guest: 101, Source: "n2", Target: "n2", IdleReason: "it is there"},
		{ID: "102-0", Guest: 102, Source: "n2", Target: "n2", IdleReason: "it is there"},
		{ID: "102-1", Guest: 102, Source: "n2", Target: "n1"},
	}...)
	got := exchange(t, front, "GET /sauh/doctor")
	if !strings.Contains(got, "job 101-0 to n2: guest 101 is on the target node; replicate it to another node with "+
		"'sauh replication add 101 --to NODE'") || strings.Contains(got, "job 102") {
		t.Error(got)
	}
}

func TestSynchronousJobsAreJudgedByTheirStatus(t *testing.T) {
	n1, _, front := pair(t)
	jobs := demotest.SynchronousJobs()
	disabled := jobs[3]
	disabled.ID, disabled.Values = "114-0", map[string]string{"mode": "sync", "disable": "1"}
	n1.ShowJobs(append(jobs, disabled)...)
	got := exchange(t, front, "GET /sauh/doctor")
	for text, want := range map[string]bool{
		"job 110-0": false, "job 114-0": false, string(doctor.ReplicationLate): false,
		"job 111-0 to n2 is syncing; last in sync":            true,
		"job 112-0 to n2 is stale: node n2 is not responding": true,
		"job 113-0 to n2 is stale: guest 113 is stopped":      true,
		string(doctor.ReplicaPaused):                          true,
	} {
		if strings.Contains(got, text) != want {
			t.Errorf("%q: want %t in %s", text, want, got)
		}
	}
}

func TestDoctorExaminesStandaloneNode(t *testing.T) {
	n := demotest.New(t)
	n.Seen = doctor.Node{Name: "n1", Agent: true}
	h := server.New(server.Backend{
		Cluster: n.Backend.Cluster, Tasks: n.Backend.Tasks, Doctor: n.Backend.Doctor,
		NotMember: func() error { return model.Errorf(model.ErrUnavailable, "this node belongs to no cluster") },
	}, server.Options{Local: func(*http.Request) bool { return true }})
	for _, path := range []string{"/sauh/doctor", "/sauh/nodes/localhost/doctor"} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest("GET", api.Prefix+path, nil))
		if want := `{"data":{"findings":[{"code":"no-cluster","severity":"note","nodes":["n1"],`; w.Code !=
			http.StatusOK || !strings.HasPrefix(w.Body.String(), want) {
			t.Errorf("%s: %d %s", path, w.Code, w.Body)
		}
	}
}

func TestANodeWithoutALeaseIsStillExamined(t *testing.T) {
	n1, n2, front := pair(t)
	n1.Delete(model.LivePrefix + "n2")
	n2.Seen = doctor.Node{Name: "n2", Agent: true, Member: true, Store: &doctor.Issue{Code: doctor.StoreDamaged}}
	got := exchange(t, front, "GET /sauh/doctor?node=n2")
	if !strings.Contains(got, string(doctor.StoreDamaged)) || strings.Contains(got, string(doctor.NodeOff)) {
		t.Error(got)
	}
}
