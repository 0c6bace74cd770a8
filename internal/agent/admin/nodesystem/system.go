// Package nodesystem reports and changes the services, clock, hosts file, journal and packages of this node.
//
// It uses systemd and journald where they run. Without them, as in the lab (a simulated cluster on one host), it finds
// services by their processes, cannot control them, and reads their log files.
package nodesystem

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/host/sys"
)

// Deps are the dependencies of a [System].
type Deps struct {
	Node  string
	Paths nodeconfig.Paths
	Tasks *task.List
	// Root is the root directory of the node's files; "" is /.
	Root string
	// Run runs a program; nil is sys.Output.
	Run func(ctx context.Context, argv ...string) ([]byte, error)
	// HAGuests counts the HA-managed guests on this node. If it is nil, the guard (the node's self-fencing daemon) is
	// asked.
	HAGuests func(ctx context.Context) (int, error)
	// Post queues a notification.
	Post func(ctx context.Context, n notify.Notification) error
}

// System implements api.NodeSystem.
type System struct {
	Deps

	files   sync.Mutex // serializes changes in /etc
	updates updateCache
}

// New returns the system of this node.
func New(d Deps) *System {
	s := &System{Deps: d}
	if s.Run == nil {
		s.Run = sys.Output
	}
	if s.HAGuests == nil {
		s.HAGuests = s.countProtectedGuests
	}
	return s
}

// queryTimeout is shorter than the time for which another node waits for a forwarded request.
const queryTimeout = 25 * time.Second

// query runs a program that changes nothing.
func (s *System) query(ctx context.Context, argv ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	out, err := s.Run(ctx, argv...)
	return string(out), err
}

func (s *System) path(name string) string { return filepath.Join("/", s.Root, name) }

// hasSystemd is the test of sd_booted(3).
func (s *System) hasSystemd() bool {
	_, err := os.Stat(s.path("run/systemd/system"))
	return err == nil
}
