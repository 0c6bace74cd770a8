package cephadmin

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/rados"
	"sauh.dev/sauh/internal/host/wait"
)

// The times count from a node's last heartbeat or lease renewal.
const (
	// electAfter is three lost heartbeats. With dialTimeout it is a lost renewal too.
	electAfter  = 750 * time.Millisecond
	dialTimeout = 300 * time.Millisecond
	// markDownAfter is about the end of the election. A shorter outage causes no peering.
	markDownAfter = 2500 * time.Millisecond
	// reportUntil is when Ceph has noticed the failure by itself.
	reportUntil = 8 * time.Second
	// markDownEvery keeps a flapping link from reaching osd_max_markdown_count, at which an OSD exits.
	markDownEvery = 10 * time.Minute
	// failurePoll is no shorter because the monitors log each query.
	failurePoll = 150 * time.Millisecond
)

// failureReporter tells Ceph of a failed node before Ceph's own timeouts do. Those must allow for daemons that get no
// CPU time. A node counts as failed here only if its kernel, which is not delayed by load, answers no connection
// attempt either.
//
// No data depends on it: a needless election ends at once, and a running OSD that is marked down rejoins.
type failureReporter struct {
	log      *slog.Logger
	profile  lease.Params
	silence  func(node string) time.Duration
	quorum   func(context.Context) (daemons.Quorum, error)
	elect    func(context.Context) error
	ask      asker
	responds func(ctx context.Context, address string) bool
	// registered is when a node's agent last started, as after a reboot.
	registered func(node string) int64
	marked     map[string]markDown // the last one of each node
}

type markDown struct {
	at         time.Time
	registered int64
}

// askQuickly runs a `ceph` command as the admin user, through host/rados where possible.
func askQuickly(ctx context.Context, command ...string) ([]byte, error) {
	return rados.Output(ctx, append([]string{"ceph", "--conf", ceph.DefaultConf, "--format", "json"}, command...)...)
}

// ReportFailures watches the other nodes while this node has a monitor.
func (c *Service) ReportFailures(ctx context.Context) {
	r := failureReporter{
		log: c.Log, profile: c.Profile, silence: c.SinceHeard, quorum: c.Supervisor.Quorum, elect: c.Supervisor.Elect,
		marked: map[string]markDown{},
		registered: func(node string) int64 {
			// 0 only limits reports more
			live, _ := storecache.Get[model.Live](c.Cache.Snapshot(), model.LivePrefix+node)
			return live.Value.Online
		},
		ask: askQuickly,
		responds: func(ctx context.Context, address string) bool {
			conn, err := (&net.Dialer{Timeout: c.Profile.Stretch(dialTimeout)}).DialContext(ctx, "tcp", address)
			if err == nil {
				conn.Close()
			}
			return err == nil || errors.Is(err, syscall.ECONNREFUSED)
		},
	}
	for ctx.Err() == nil {
		pause := reconcileInterval
		if c.activeConf() != nil && c.Supervisor.HasMonitor() {
			pause = r.reportAll(ctx, c.Roster.Nodes())
		}
		wait.Sleep(ctx, pause)
	}
}

// reportAll handles the nodes that have just become unresponsive, and returns when the next one can be due.
func (r failureReporter) reportAll(ctx context.Context, nodes []model.Node) (pause time.Duration) {
	pause = r.profile.Stretch(electAfter)
	for _, n := range nodes {
		if left := r.profile.Stretch(electAfter) - r.silence(n.Name); left > 0 {
			pause = min(pause, left)
		} else if left := r.profile.Stretch(reportUntil) - r.silence(n.Name); left > 0 {
			attempt, cancel := context.WithTimeout(ctx, left)
			if err := r.report(attempt, n); err != nil {
				r.log.Info("cannot report an unresponsive node to Ceph", "node", n.Name, "err", err)
			}
			cancel()
		}
	}
	return pause
}

// report has the monitors form a quorum without the node. Their leader then marks the node's OSDs down.
func (r failureReporter) report(ctx context.Context, n model.Node) error {
	unresponsiveFor := func(d time.Duration) bool { return r.silence(n.Name) >= r.profile.Stretch(d) }
	for elected := false; unresponsiveFor(electAfter); wait.Sleep(ctx, failurePoll) {
		q, err := r.quorum(ctx)
		if err != nil {
			return err
		}
		switch address, member := q.Members[n.Name]; {
		case member && !elected:
			if r.responds(ctx, address) || !unresponsiveFor(electAfter+dialTimeout) {
				return nil
			}
			r.log.Info("calling a Ceph monitor election, because a node is unreachable", "node", n.Name)
			if err := r.elect(ctx); err != nil {
				return err
			}
			elected = true
		case member || len(q.Members) == 0:
		case !q.Leader:
			return nil
		case unresponsiveFor(markDownAfter):
			return r.markDown(ctx, n, func() bool { return unresponsiveFor(markDownAfter) }, elected)
		}
	}
	return nil
}

// markDown marks the OSDs of a node down. unreachable means that a connection to the node has failed already.
func (r failureReporter) markDown(ctx context.Context, n model.Node, unresponsive func() bool, unreachable bool) error {
	now := markDown{time.Now(), r.registered(n.Name)}
	if last := r.marked[n.Name]; last.registered == now.registered && now.at.Sub(last.at) < markDownEvery {
		return nil
	}
	dump, err := r.ask(ctx, "osd", "dump")
	if err != nil {
		return err
	}
	ids, address, err := daemons.OSDsAt(dump, n.AllAddresses())
	if len(ids) == 0 {
		return err
	}
	for attempt := 0; !unreachable && attempt < 2; attempt++ { // TCP would repeat a lost packet too late
		if r.responds(ctx, address) {
			return nil
		}
	}
	if !unresponsive() {
		return nil
	}
	r.marked[n.Name] = now
	r.log.Warn("marking the Ceph OSDs of an unreachable node down", "node", n.Name, "osds", ids)
	_, err = r.ask(ctx, append([]string{"osd", "down"}, ids...)...)
	return err
}
