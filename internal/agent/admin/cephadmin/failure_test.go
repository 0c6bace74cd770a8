package cephadmin

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// failingNode simulates node n3 and Ceph as n1 sees them. n3's last heartbeat arrives at the start.
type failingNode struct {
	kernelRuns, noMonitor, follower, osdsRejoin bool
	flags                                       string
	returnsAfter                                time.Duration

	start, elected time.Time
	down           bool
	actions        []string
}

func (f *failingNode) reporter() failureReporter {
	return failureReporter{
		log: slog.New(slog.DiscardHandler), lastMarkDown: map[string]markDown{},
		registeredAt: func(string) int64 { return 1 },
		sinceContact: func(string) time.Duration {
			if f.returnsAfter > 0 && time.Since(f.start) >= f.returnsAfter {
				return 0
			}
			return time.Since(f.start)
		},
		quorum: func(context.Context) (daemons.Quorum, error) {
			q := daemons.Quorum{Leader: !f.follower, Members: map[string]string{"n1": "a", "n2": "b"}}
			if f.elected.IsZero() && !f.noMonitor {
				q.Members["n3"] = "c"
			} else if time.Since(f.elected) < 2*time.Second {
				q = daemons.Quorum{}
			}
			return q, nil
		},
		elect: func(context.Context) error {
			f.elected = time.Now()
			f.record("election")
			return nil
		},
		runCeph: func(_ context.Context, command ...string) ([]byte, error) {
			if command[1] != "dump" {
				f.record(strings.Join(command, " "))
				f.down = !f.osdsRejoin
			}
			return fmt.Appendf(nil, `{"flags": %q, "osds": [{"osd": 0, "up": 1, "public_addr": "10.0.2.33:6801/7"},
				{"osd": 1, "up": 0, "public_addr": "10.0.2.3:6801/7"},
				{"osd": 3, "up": 1, "state": ["nodown"], "public_addr": "10.0.2.3:6809/8"},
				{"osd": 2, "up": %d, "public_addr": "10.0.2.3:6805/9"}]}`, f.flags, map[bool]int{false: 1}[f.down]), nil
		},
		responds: func(context.Context, string) bool {
			if !f.kernelRuns {
				time.Sleep(dialTimeout)
			}
			return f.kernelRuns
		},
	}
}

func (f *failingNode) record(action string) {
	f.actions = append(f.actions, fmt.Sprintf("%s in second %d", action, time.Since(f.start)/time.Second+1))
}

func TestCephIsNotifiedOnlyIfANodeStaysUnreachable(t *testing.T) {
	for name, c := range map[string]struct {
		node failingNode
		want []string
	}{
		"power loss":            {failingNode{}, []string{"election in second 2", "osd down 2 in second 4"}},
		"another monitor leads": {failingNode{follower: true}, []string{"election in second 2"}},
		"the OSDs rejoin": {
			failingNode{osdsRejoin: true}, []string{"election in second 2", "osd down 2 in second 4"},
		},
		"nodown":                           {failingNode{flags: "noout,nodown"}, []string{"election in second 2"}},
		"no monitor":                       {failingNode{noMonitor: true}, []string{"osd down 2 in second 4"}},
		"only the agent hangs":             {failingNode{kernelRuns: true}, nil},
		"only the agent hangs, no monitor": {failingNode{kernelRuns: true, noMonitor: true}, nil},
		"outage of 1 s":                    {failingNode{returnsAfter: time.Second}, nil},
		"outage of 2 s": {
			failingNode{returnsAfter: 2 * time.Second}, []string{"election in second 2"},
		},
		"back during the check": {
			failingNode{noMonitor: true, returnsAfter: markDownAfter + dialTimeout}, nil,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &c.node
				f.start = time.Now()
				for r := f.reporter(); time.Since(f.start) < time.Minute; {
					wait.Sleep(t.Context(), r.reportAll(t.Context(), []model.Node{{Name: "n3", Cluster: "10.0.2.3"}}))
				}
				if diff := cmp.Diff(c.want, f.actions); diff != "" {
					t.Errorf("(-want +got):\n%s", diff)
				}
			})
		})
	}
}
