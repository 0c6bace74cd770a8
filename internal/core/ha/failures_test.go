package ha_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func isA[T ha.Action](a ha.Action) bool {
	_, ok := a.(T)
	return ok
}

// failActions makes the matching actions fail, and returns a counter of those failures.
func (s *testCluster) failActions(kind ha.FailKind, match func(node string, a ha.Action) bool) *int {
	count := new(int)
	s.kind, s.fail = kind, func(node string, a ha.Action) string {
		if !match(node, a) {
			return ""
		}
		*count++
		return "injected failure"
	}
	return count
}

func (s *testCluster) heal() { s.fail = func(string, ha.Action) string { return "" } }

func (s *testCluster) wantReason(id model.VMID, want string) {
	s.t.Helper()
	if got := s.status(id).Reason; !strings.Contains(got, want) {
		s.t.Errorf("at %s: the reason of guest %s is %q, want it to contain %q", s.now, id, got, want)
	}
}

// runningOn3 returns a cluster with guest 100 running on the third of three nodes.
func runningOn3(t *testing.T, kind string) *testCluster {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guests[100] = ha.Guest{VMID: 100, Kind: kind, MemoryMiB: 1024, CPUs: 1, Storages: []string{"nas"}}
	s.resources[100], s.config[100] = pveconf.HAStarted, ha.Resource{Kind: kind, MaxRestart: 1, MaxRelocate: 1}
	s.store.set(s.key("n3", 100), "conf")
	s.run(3 * time.Second)
	s.log = nil
	return s
}

func TestAnActionThatKeepsFailingBacksOffAndShowsItsError(t *testing.T) {
	die := func(s *testCluster) { s.die("n3") }
	for _, c := range []struct {
		name         string
		match        func(ha.Action) bool
		cause        func(*testCluster)
		shown, after string
	}{
		{"fence", isA[ha.FenceNode], die, "fencing n3 failed: injected failure", "vm:100 n1 started running"},
		{"recover", isA[ha.Recover], die, "n1 failed: injected failure; recovery to n2 failed: injected failure", ""},
		{"status", isA[ha.SetStatus], die, "", "vm:100 n1 started running"},
		{"history", isA[ha.WriteHistory], func(s *testCluster) {
			s.resources[100] = pveconf.HAIgnored
			s.die("n3")
		}, "", ""},
		{
			"register", isA[ha.RegisterGuest], func(s *testCluster) { s.store.set(model.ProtectedPrefix+"100", nil) },
			"injected failure", "vm:100 n3 started running",
		},
		{"release", isA[ha.ReleaseGuest], func(s *testCluster) { s.resources[100] = pveconf.HAIgnored }, "", ""},
		{
			"stop", isA[ha.Stop], func(s *testCluster) { s.resources[100] = pveconf.HADisabled },
			"injected failure", "vm:100 n3 stopped",
		},
	} {
		for _, kind := range []ha.FailKind{ha.FailOther, ha.FailConflict, ha.FailUnready} {
			t.Run(fmt.Sprint(c.name, kind), func(t *testing.T) {
				s := runningOn3(t, "")
				attempts := map[string]int{}
				s.failActions(kind, func(node string, a ha.Action) bool {
					if c.match(a) {
						attempts[node]++
					}
					return c.match(a)
				})
				c.cause(s)
				s.run(80 * time.Second)
				if most := max(attempts["n1"], attempts["n2"], attempts["n3"]); most < 5 || most > 45 {
					t.Errorf("attempts in 80 s: %v", attempts)
				}
				s.wantReason(100, c.shown)
				s.heal()
				s.run(31 * time.Second)
				if reason := s.status(100).Reason; strings.Contains(reason, "broken") {
					t.Errorf("the error is still shown: %s", reason)
				}
				if c.after != "" {
					s.wantGuests(c.after)
				}
			})
		}
	}
}

func TestARecoveryThatFailsToOneNodeGoesToAnother(t *testing.T) {
	for _, kind := range []ha.FailKind{ha.FailOther, ha.FailConflict} {
		s := runningOn3(t, "")
		s.failActions(kind, func(_ string, a ha.Action) bool { m, ok := a.(ha.Recover); return ok && m.To == "n1" })
		s.die("n3")
		s.run(15 * time.Second)
		s.wantGuests("vm:100 n2 started running")
	}
}

func TestAnEarlierSeriesOfFailuresDoesNotDelayARecovery(t *testing.T) {
	s := runningOn3(t, "")
	s.failActions(ha.FailConflict, func(_ string, a ha.Action) bool { return isA[ha.FenceNode](a) })
	s.die("n3")
	s.run(time.Minute)
	s.boot("n3")
	s.run(15 * time.Second)
	once := 0
	s.failActions(ha.FailConflict, func(_ string, a ha.Action) bool {
		if isA[ha.FenceNode](a) {
			once++
		}
		return isA[ha.FenceNode](a) && once == 1
	})
	s.die("n3")
	s.run(ha.DefaultParams().TakeoverDelay + 400*time.Millisecond)
	s.wantGuests("vm:100 n1 started running")
}

func TestAStartThatAlwaysConflictsOnOneNodeGoesToAnother(t *testing.T) {
	s := runningOn3(t, "")
	s.failActions(ha.FailConflict, func(node string, a ha.Action) bool { return isA[ha.Start](a) && node == "n1" })
	s.die("n3")
	s.run(20 * time.Second)
	s.wantReason(100, "start postponed: injected failure")
	s.run(ha.DefaultParams().LockTimeout)
	s.wantGuests("vm:100 n2 started running")
}

func TestConflictingRelocationIsAbandonedAndGuestRuns(t *testing.T) {
	for _, c := range []struct {
		command ha.CommandKind
		match   func(ha.Action) bool
	}{
		{ha.CommandRelocate, isA[ha.Handover]},
		{ha.CommandRelocate, isA[ha.Stop]},
		{ha.CommandMigrate, isA[ha.Migrate]},
	} {
		s := runningOn3(t, "")
		attempts := s.failActions(ha.FailConflict, func(_ string, a ha.Action) bool { return c.match(a) })
		s.command(100, ha.Command{Kind: c.command, Target: "n2"})
		s.run(15 * time.Second)
		s.wantGuests("vm:100 n3 started running")
		s.wantReason(100, "failed: injected failure")
		if *attempts > 20 {
			t.Errorf("%d attempts", *attempts)
		}
	}
}

// declineMoves makes the nodes decline every planned move.
func (s *testCluster) declineMoves(nodes ...string) *int {
	return s.failActions(ha.FailRefused, func(_ string, a ha.Action) bool {
		stop, _ := a.(ha.Stop)
		migrate, _ := a.(ha.Migrate)
		return slices.Contains(nodes, stop.Target) || slices.Contains(nodes, migrate.Target)
	})
}

func TestAGuestThatOneTargetDeclinesGoesToTheNextAtOnce(t *testing.T) {
	for _, kind := range []string{"", ha.KindContainer} {
		s := runningOn3(t, kind)
		s.declineMoves("n1")
		s.store.set(model.HARequestPrefix+"n3", ha.NodeRequest{Maintenance: true})
		s.run(time.Second)
		s.wantGuests(s.sid(100) + " n2 started running")
		if st := s.status(100); len(st.Refused) > 0 || st.Home != "n3" {
			t.Errorf("status after the move: %+v", st)
		}
	}
}

func TestAGuestThatAllTargetsDeclineIsNeverStopped(t *testing.T) {
	for name, cause := range map[string]func(*testCluster){
		"maintenance": func(s *testCluster) {
			s.store.set(model.HARequestPrefix+"n3", ha.NodeRequest{Maintenance: true})
		},
		"shutdown": func(s *testCluster) { s.policy.Shutdown = ha.ShutdownMigrate; s.shutDown("n3", ha.NodeReboot) },
		"rule":     func(s *testCluster) { s.setRules("node-affinity: home\n\tresources ct:100\n\tnodes n1,n2\n") },
		"storage": func(s *testCluster) {
			s.store.set(model.HAHealthPrefix+"n3", ha.NodeHealth{Lost: []string{"nas"}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := runningOn3(t, ha.KindContainer)
			attempts := s.declineMoves("n1", "n2")
			cause(s)
			s.run(100 * time.Second)
			s.wantGuests("ct:100 n3 started running")
			s.wantReason(100, "the guest stays on n3: injected failure; injected failure")
			if slices.Contains(s.log, "stop ct:100 on n3") || *attempts > 14 {
				t.Errorf("%d attempts: %v", *attempts, s.log)
			}
			progress := ha.Assess("n3", ha.DefaultParams(), s.view(s.node("n3"))).Progress(100, "")
			if progress.Stuck == "" || progress.Down != "" {
				t.Errorf("progress: %+v", progress)
			}
			s.declineMoves("n1")
			s.run(31 * time.Second)
			s.wantGuests("ct:100 n2 started running")
		})
	}
}

func TestAMigrationThatFailbackWouldUndoIsRefused(t *testing.T) {
	const refusal = "HA rule 'home' prefers n3, so HA would move vm:100 there at once; " +
		"run `sauh ha set vm:100 --failback=false` first, or change the rule"
	for _, c := range []struct {
		name, nodes string
		change      func(*testCluster)
		want        string
	}{
		{"a lower priority", "n3:2,n2:1", func(*testCluster) {}, refusal},
		{"outside the rule", "n3", func(*testCluster) {}, refusal},
		{"the same priority", "n2,n3", func(*testCluster) {}, ""},
		{"without failback", "n3", func(s *testCluster) { s.config[100] = ha.Resource{NoFailback: true} }, ""},
		{"stopped", "n3", func(s *testCluster) { s.resources[100] = pveconf.HAStopped; s.run(time.Second) }, ""},
		{"the preferred node is in maintenance", "n3", func(s *testCluster) {
			s.store.set(model.HARequestPrefix+"n3", ha.NodeRequest{Maintenance: true})
		}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := runningOn3(t, "")
			s.setRules("node-affinity: home\n\tresources vm:100\n\tnodes " + c.nodes + "\n")
			c.change(s)
			if got := ha.Assess("n1", ha.DefaultParams(), s.view(s.node("n1"))).WhyHAReverts(100,
				"n2"); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
			s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: "n2"})
			s.run(5 * time.Second)
			if c.want != "" {
				s.wantLog("refused vm:100: " + c.want)
			} else if node, _ := s.store.owner(100); node != "n2" {
				t.Errorf("the guest is on %s: %v", node, s.log)
			}
		})
	}
}
