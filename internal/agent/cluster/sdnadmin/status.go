package sdnadmin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// applyTimeout is how long the task of an apply waits for a node. requestTimeout is the same for an API request,
	// and is shorter than clients' timeouts.
	applyTimeout   = time.Minute
	requestTimeout = 10 * time.Second
	// statusInterval is the polling interval of await. A watch is not enough, because no key changes when a node goes
	// offline.
	statusInterval = 20 * time.Millisecond
)

func statusOf(snap storecache.Snapshot, node string) sdn.Status {
	rec, _ := storecache.Get[sdn.Status](snap, sdn.StatusPrefix+node) // an unreadable one counts as pending
	return rec.Value
}

func (s *Service) stateOn(snap storecache.Snapshot, node, network string, revision int64) api.NetworkNode {
	switch status := statusOf(snap, node); {
	case !s.online(node):
		return api.NetworkNode{Node: node, Status: api.NetworkOffline}
	case status.Revision < revision:
		return api.NetworkNode{Node: node, Status: api.NetworkPending, Message: notApplied}
	case status.Problems[network] != "":
		return api.NetworkNode{Node: node, Status: api.NetworkError, Message: status.Problems[network]}
	}
	return api.NetworkNode{Node: node, Status: api.NetworkAvailable}
}

const notApplied = "the node has not applied the last change; if this lasts, check its log, and that it runs this " +
	"version of Sauh"

// await returns when all online nodes have applied a revision, or after the timeout.
func (s *Service) await(ctx context.Context, revision int64, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	behind := func(n model.Node) bool {
		return s.online(n.Name) && statusOf(s.Cache.Snapshot(), n.Name).Revision < revision
	}
	for ctx.Err() == nil && slices.ContainsFunc(state.Roster{Cache: s.Cache}.Hosts(), behind) {
		wait.Sleep(ctx, statusInterval)
	}
}

// AwaitNetworks implements api.GuestNetworks.
func (s *Service) AwaitNetworks(ctx context.Context) {
	applied, _ := s.Cache.Snapshot().Get(sdn.AppliedKey)
	s.await(ctx, applied.ModRevision, requestTimeout)
}

// report waits for the nodes to apply a revision, logs their results, and returns their problems.
func (s *Service) report(ctx context.Context, revision int64, logf func(string, ...any)) error {
	logf("the configuration is stored; waiting for the nodes")
	s.await(ctx, revision, applyTimeout)
	if err := ctx.Err(); err != nil {
		return err
	}
	var failures []string
	fail := func(format string, args ...any) {
		logf(format, args...)
		failures = append(failures, fmt.Sprintf(format, args...))
	}
	for _, n := range (state.Roster{Cache: s.Cache}).Hosts() {
		switch status := statusOf(s.Cache.Snapshot(), n.Name); {
		case status.Revision < revision && !s.online(n.Name):
			logf("NOTE: %s is offline, and applies the configuration when it returns", n.Name)
		case status.Revision < revision:
			fail("%s: %s", n.Name, notApplied)
		case len(status.Problems) == 0:
			logf("%s: applied", n.Name)
		default:
			for _, network := range state.SortedKeys(status.Problems) {
				fail("%s: network %s: %s", n.Name, network, status.Problems[network])
			}
		}
	}
	if len(failures) > 0 {
		return errors.New("the configuration is in force, but does not work everywhere: " +
			strings.Join(failures, "; "))
	}
	return nil
}

// Failures lists, for `sauh doctor`, the networks that do not work on this node and why.
func (s *Service) Failures() (out []string) {
	problems := statusOf(s.Cache.Snapshot(), s.Node).Problems
	for _, network := range state.SortedKeys(problems) {
		out = append(out, "network "+network+": "+problems[network])
	}
	return out
}
