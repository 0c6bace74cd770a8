package lifecycle_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// runningGuest returns a node that runs guest 100 and has the given HA resources.
func runningGuest(t *testing.T, resources string) (*agenttest.Node, *guest.Process) {
	t.Helper()
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(3)
	n.Put(state.HAResourcesKey, resources)
	n.FakeVM(false)
	return n, n.Member.Processes.Get(100)
}

func TestAGuestThatLostItsDisksIsRestartedUnlessHADecides(t *testing.T) {
	testutil.NeedRoot(t)
	for name, c := range map[string]struct {
		resources     string
		armed, starts bool
	}{
		"not managed":       {"vm: 101\n", true, true},
		"ignored":           {"vm: 100\n\tstate ignored\n", true, true},
		"HA starts it":      {"vm: 100\n\tstate started\n", true, false},
		"disarmed":          {"vm: 100\n\tstate started\n", false, true},
		"disarmed, stopped": {"vm: 100\n\tstate stopped\n", false, false},
	} {
		t.Run(name, func(t *testing.T) {
			n, before := runningGuest(t, c.resources)
			n.Member.Power.HAArmed = func() bool { return c.armed }
			n.FakeCgroup("100", "cgroup.kill", "")
			testutil.Must(t, n.Member.Power.RestartForDisks(t.Context(), 100, before, "the disks are lost"))
			testutil.Eventually(t, "the guest's cgroup is killed", func() bool {
				order, _ := os.ReadFile(filepath.Join(n.Paths.CgroupOf("100"), "cgroup.kill"))
				return len(order) > 0
			})
			n.KillGuest(100) // as the kernel would
			task := testutil.Value(n.Agent.Tasks.ListTasks(t.Context()))(t)[0]
			err := n.Agent.Tasks.Wait(t.Context(), task.UPID)
			started := err != nil && strings.Contains(err.Error(), "out of luck") // the fixture's QEMU exits at once
			if before.Running() || started != c.starts || !started && err != nil {
				t.Errorf("the old process is running: %t; the task ended with %v; want a start: %t",
					before.Running(), err, c.starts)
			}
		})
	}
}

func TestAGuestThatLostItsDisksIsNotKilledDuringAnotherOperation(t *testing.T) {
	for key, value := range map[string]string{
		model.GuestConfigKey("n1", 100): "memory: 32\nlock: snapshot\n",
		model.IntentPrefix + "100":      `{"vmid":100,"source":"n1","target":"n2"}`,
	} {
		n, p := runningGuest(t, "vm: 101\n")
		n.Put(key, value)
		err := n.Member.Power.RestartForDisks(t.Context(), 100, p, "the disks are lost")
		if n.WaitForTasks(); !errors.Is(err, model.ErrBusy) || n.Member.Processes.Get(100) != p {
			t.Errorf("with %s: got %v, want a busy guest that keeps its process", key, err)
		}
	}
}

func TestOnlyTransientStartFailuresAreRetriedAndAtMostTenTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			third    error // the result from the third attempt on
			attempts int
		}{{nil, 3}, {model.ErrInvalid, 3}, {storage.ErrUnreachable, 10}} {
			attempts := 0
			err := lifecycle.RetryStart(t.Context(), t.Logf, func() error {
				if attempts++; attempts < 3 {
					return storage.ErrUnreachable
				}
				return c.third
			})
			if !errors.Is(err, c.third) || attempts != c.attempts {
				t.Errorf("got %v after %d attempts, want %v after %d", err, attempts, c.third, c.attempts)
			}
		}
	})
}
