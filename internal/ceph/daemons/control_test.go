package daemons

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// runningNode has a monitor, a manager and two OSDs. Commands that start with refused fail with reply.
func runningNode(t *testing.T, refused string, reply error) (*Supervisor, *fakeService) {
	t.Helper()
	k, f := newSupervisor(t, "mon.n1", "mgr.n1", "osd.0", "osd.1")
	k.ask = func(_ context.Context, command ...string) ([]byte, error) {
		if reply != nil && strings.HasPrefix(strings.Join(command, " "), refused) {
			return nil, reply
		}
		return []byte(`{"quorum_names":["n1"],"osds":[{"osd":0,"up":1},{"osd":1,"up":1}]}`), nil
	}
	k.Ensure(t.Context())
	f.started = nil
	return k, f
}

func TestAStoppedDaemonStaysStoppedUntilItIsStarted(t *testing.T) {
	k, f := runningNode(t, "", nil)
	osd := Daemon{"osd", "1"}
	testutil.Must(t, k.Stop(t.Context(), "osd.1", false, t.Logf))

	next, _ := newSupervisor(t) // the supervisor after Sauh has restarted
	next.service, next.recordDir, next.ask = f, k.recordDir, k.ask
	next.Ensure(t.Context())
	testutil.Must(t, next.Restart(t.Context(), "", t.Logf))
	if diff := cmp.Diff([]string{"mon.n1", "mgr.n1", "osd.0"}, f.started); diff != "" {
		t.Errorf("started (-want +got):\n%s", diff)
	}
	states := next.States(t.Context())
	if s := states[3]; s.Daemon != osd || !s.Stopped || s.PID != 0 || states[2].MemoryBytes == 0 {
		t.Errorf("states: %+v", states)
	}

	testutil.Must(t, next.Start(t.Context(), "osd", t.Logf))
	if !f.running(t.Context(), osd) || next.hasStopMarker(osd) || len(f.started) != 4 {
		t.Errorf("after the start: running %v, started %v", f.active, f.started)
	}
}

func TestUnforcedStopRequiresCephOkToStop(t *testing.T) {
	for refused, reply := range map[string]error{
		"osd ok-to-stop 0 1": &ceph.Refusal{Reason: "32 PGs would become offline"},
		"mon ok-to-stop n1":  &ceph.Refusal{Reason: "not enough monitors would be available"},
		"":                   ceph.ErrUnresponsive,
	} {
		k, f := runningNode(t, refused, reply)
		err := k.Stop(t.Context(), "ceph.target", false, t.Logf)
		if err == nil || !strings.Contains(err.Error(), reply.Error()) || len(f.active) != 4 {
			t.Errorf("%v: got %v, running %v", reply, err, f.active)
		}
		testutil.Must(t, k.Stop(t.Context(), "ceph.target", true, t.Logf))
		if len(f.active) != 0 {
			t.Errorf("%v: running after a forced stop: %v", reply, f.active)
		}
	}
}

func TestAnUnknownServiceListsTheNodesDaemons(t *testing.T) {
	k, _ := runningNode(t, "", nil)
	_, err := k.Select("osd.7")
	if !errors.Is(err, model.ErrNotFound) || !strings.Contains(err.Error(), "mon.n1, mgr.n1, osd.0, osd.1") {
		t.Errorf("got %v", err)
	}
}

func TestAnOSDWithRequiredDataIsDestroyedOnlyByForce(t *testing.T) {
	k, _ := newSupervisor(t)
	d, file := addOSD(t, k, "2", "u2")
	k.ask = func(_ context.Context, command ...string) ([]byte, error) {
		if strings.Join(command, " ") == "osd safe-to-destroy 2 --format plain" { // with JSON, Ceph reports no error
			return nil, &ceph.Refusal{Reason: "32 pgs currently mapped"}
		}
		return []byte(`{"osds":[{"osd":2,"uuid":"u2"}]}`), nil
	}
	testutil.Must(t, k.Stop(t.Context(), "osd.2", false, t.Logf))
	if err := k.DestroyOSD(t.Context(), 2, true, false, t.Logf); err == nil ||
		!strings.Contains(err.Error(), "32 pgs") {
		t.Errorf("got %v", err)
	}
	if _, err := os.Stat(file); err != nil {
		t.Errorf("its data: %v", err)
	}
	testutil.Must(t, k.DestroyOSD(t.Context(), 2, true, true, t.Logf))
	if k.hasStopMarker(d) {
		t.Error("the next OSD with this ID would be stopped")
	}
}

func TestAStopReturnsOnlyWhenCephHasNoticedIt(t *testing.T) {
	for service, answers := range map[string][]string{
		"mon.n1": {`{"quorum_names":["n1","n2","n3"]}`, `{"quorum_names":["n2","n3"]}`},
		"osd.0":  {`{"pg_stats":[{"acting":[1,0,2]}]}`, `{"pg_stats":[{"acting":[1,2]}]}`},
	} {
		k, _ := runningNode(t, "", nil)
		k.ask = func(_ context.Context, command ...string) ([]byte, error) {
			if slices.Contains(command, "ok-to-stop") {
				return nil, nil
			}
			answer := answers[0]
			answers = answers[1:]
			return []byte(answer), nil
		}
		testutil.Must(t, k.Stop(t.Context(), service, false, t.Logf))
		if len(answers) > 0 {
			t.Errorf("the stop of %s returned before Ceph reported %s", service, answers)
		}
	}
}

func TestANewMonitorDoesNotInheritAnOldClusterLog(t *testing.T) {
	k, _ := runningNode(t, "mon getmap", ceph.ErrUnresponsive)
	testutil.Must(t, os.WriteFile(k.logFile, []byte("another cluster"), 0o600))
	if err := k.makeMon(t.Context(), Daemon{"mon", "n1"}, Mon{}); err == nil {
		t.Error("a monitor was created without a monitor map")
	}
	if _, err := os.Stat(k.logFile); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the old log is still in place: %v", err)
	}
}

func TestADaemonThatCouldNotBeStoppedIsStillSupervised(t *testing.T) {
	k, f := runningNode(t, "", nil)
	f.stopErr = errors.New("it does not exit")
	if err := k.Stop(t.Context(), "osd.1", true, t.Logf); !errors.Is(err, f.stopErr) ||
		k.hasStopMarker(Daemon{"osd", "1"}) {
		t.Errorf("got %v, marked as stopped: %v", err, k.hasStopMarker(Daemon{"osd", "1"}))
	}
}
