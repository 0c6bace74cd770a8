package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/moby/sys/mountinfo"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// supervisor is the lab's main process. It is pid 1 of the lab's pid namespace, so all nodes exit with it. It owns the
// switches, and starts and kills the nodes' inits.
type supervisor struct {
	config   Config
	cgroup   string // the lab's cgroup, in the supervisor's mount namespace
	layers   []string
	log      *log.Logger
	reaper   *sys.Reaper
	switches *switches
	nodes    []*node
	since    time.Time
	forwards forwarder
	// background tracks the goroutines that stop with the lab's context, such as BMC servers and their power commands.
	background *sync.WaitGroup
}

// Cgroups in a node and in the supervisor.
const (
	initScope    = "init.scope"
	systemSlice  = "system.slice"
	sessionSlice = "user.slice"
	cgroupRoot   = "/sys/fs/cgroup"
)

// runSupervisor is the supervisor's main function. It writes "ok" to ready when all nodes are up, and returns on
// SIGTERM or a fatal error.
func runSupervisor(dir string, ready *os.File) error {
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM)
	defer stop()
	s, err := newSupervisor(dir)
	if err != nil {
		return err
	}
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: controlPath(dir)})
	if err != nil {
		return fmt.Errorf("listen for commands: %w", err)
	}
	defer func() { _ = listener.Close() }()
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { s.reaper.Run(ctx) })
	s.background = &wg
	if err := s.setUp(); err != nil {
		return err
	}
	for i, n := range s.nodes {
		if err := n.bmc.serve(ctx, s.nodes[(i+1)%len(s.nodes)]); err != nil {
			return err
		}
	}
	for _, n := range s.nodes {
		if err := n.bmc.waitReady(ctx); err != nil {
			return err
		}
	}
	for _, n := range s.nodes {
		wg.Go(func() { n.run(ctx) })
	}
	script := filepath.Join(setupPath(dir), bootScriptName)
	if err := runBootScript(s.reaper, script, filepath.Join(s.cgroup, SupervisorName, sessionSlice),
		os.Stderr); err != nil {
		s.log.Print(err)
	}
	if err := s.bootAll(ctx); err != nil {
		return err
	}
	s.since = time.Now()
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	if _, err := ready.WriteString("ok"); err != nil {
		return err
	}
	_ = ready.Close()
	s.log.Printf("lab %s is up, %d nodes", s.config.Name, len(s.nodes))
	return s.serve(ctx, listener)
}

func newSupervisor(dir string) (*supervisor, error) {
	text, err := os.ReadFile(configPath(dir))
	if err != nil {
		return nil, err
	}
	s := &supervisor{log: log.New(os.Stderr, "", log.LstdFlags|log.Lmicroseconds), reaper: sys.NewReaper()}
	if err := json.Unmarshal(text, &s.config); err != nil {
		return nil, fmt.Errorf("read %s: %w", configPath(dir), err)
	}
	s.cgroup = filepath.Join(cgroupRoot, cgroupName(s.config.Name))
	mounts, err := mountinfo.GetMounts(skipHidden)
	if err != nil {
		return nil, err
	}
	s.layers = hostLayers(mounts)
	return s, nil
}

func (s *supervisor) setUp() error {
	if err := sys.LeaveCPUCgroupV1(); err != nil {
		return fmt.Errorf("leave the caller's cpu cgroup: %w", err)
	}
	if err := sys.PrivateMounts(); err != nil {
		return err
	}
	// Unlike a node, the supervisor keeps seeing the host's /run/sauh-lab and similar paths.
	err := sys.MountAll([]sys.Mount{
		{Source: "proc", Target: "/proc", Type: "proc", Flags: unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC},
		{Source: "sysfs", Target: "/sys", Type: "sysfs", Flags: unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC},
		{
			Source: "cgroup2", Target: cgroupRoot, Type: "cgroup2",
			Flags: unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC,
		},
		{Source: "tmpfs", Target: runPath(s.config.Dir), Type: "tmpfs", Data: "mode=700"},
	})
	if err != nil {
		return err
	}
	s.switches = newSwitches(s.reaper)
	if err := s.switches.setUp(); err != nil {
		return err
	}
	for i := range s.config.Nodes {
		n, err := newNode(s, i+1)
		if err != nil {
			return err
		}
		s.nodes = append(s.nodes, n)
	}
	return nil
}

func (s *supervisor) bootAll(ctx context.Context) error {
	errs := make([]error, len(s.nodes))
	var wg sync.WaitGroup
	for i, n := range s.nodes {
		wg.Go(func() { _, errs[i] = n.power(ctx, PowerOn) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (s *supervisor) node(name string) (*node, error) {
	for _, n := range s.nodes {
		if n.name == name {
			return n, nil
		}
	}
	return nil, model.Errorf(model.ErrNotFound, "lab %q has no node %q: its nodes are n1 to n%d",
		s.config.Name, name, len(s.nodes))
}

func (s *supervisor) serve(ctx context.Context, l *net.UnixListener) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		c, err := l.AcceptUnix()
		if ctx.Err() != nil {
			return nil
		} else if err != nil {
			return fmt.Errorf("accept: %w", err)
		}
		wg.Go(func() { s.serveConn(ctx, c) })
	}
}

// serveConn serves one connection: one request and one response.
func (s *supervisor) serveConn(ctx context.Context, c *net.UnixConn) {
	defer func() { _ = c.Close() }()
	// A client sends its request immediately. The deadline drops one that does not.
	_ = c.SetReadDeadline(time.Now().Add(5 * time.Second))
	var req request
	var err error
	if req.files, err = receive(c, &req); err != nil {
		return
	}
	resp, files, err := s.handle(ctx, req)
	sys.CloseAll(req.files)
	if err != nil {
		resp = errorResponse(err)
	}
	defer sys.CloseAll(files)
	_ = c.SetWriteDeadline(time.Now().Add(5 * time.Second))
	if err := send(c, resp, files); err != nil {
		s.log.Printf("respond to %s: %v", req.Op, err)
	}
}

func (s *supervisor) handle(ctx context.Context, req request) (response, []*os.File, error) {
	switch req.Op {
	case "status":
		st := s.status()
		return response{Status: &st}, nil, nil
	case "heal":
		return response{}, nil, s.switches.heal()
	case "partition":
		return response{}, nil, s.partition(req.Partition)
	case "forward":
		if len(req.files) > len(s.nodes)+1 {
			return response{}, nil, model.Invalidf("forward", "%d listeners for %d nodes", len(req.files), len(s.nodes))
		}
		return response{}, nil, s.forwards.replace(ctx, s.background, req.files, len(s.nodes))
	case "exec":
		files, err := s.openNode(ctx, req.Node)
		return response{}, files, err
	}
	n, err := s.node(req.Node)
	if err != nil {
		return response{}, nil, err
	}
	switch req.Op {
	case "power":
		res, err := n.power(ctx, req.Action)
		return response{Power: &res}, nil, err
	case "link":
		return response{}, nil, n.link(ctx, req.Network, req.Up)
	case "refresh":
		return response{}, nil, n.refreshRoot(ctx)
	case "bmc":
		return response{}, nil, n.setBMC(ctx, req.Fault)
	case "chassis":
		res, err := n.bmc.chassis(ctx, req.Action)
		return response{Power: &res}, nil, err
	}
	return response{}, nil, model.Errorf(model.ErrInvalid,
		"the lab does not support operation %q: it was started by a different version of sauh", req.Op)
}

func (s *supervisor) status() Status {
	st := Status{Name: s.config.Name, Dir: s.config.Dir, Since: s.since, Drops: s.switches.dropped()}
	st.Forward = s.forwards.address(len(s.nodes) + 1)
	for _, n := range s.nodes {
		node := n.currentStatus()
		node.Forward = s.forwards.address(n.index)
		st.Nodes = append(st.Nodes, node)
	}
	return st
}

// openNode returns the namespaces of a node or of the supervisor, followed by the cgroup for a program there.
func (s *supervisor) openNode(ctx context.Context, name string) ([]*os.File, error) {
	if name == SupervisorName {
		return openInside(os.Getpid(), filepath.Join(s.cgroup, SupervisorName, sessionSlice))
	}
	n, err := s.node(name)
	if err != nil {
		return nil, err
	}
	return n.openNamespaces(ctx)
}

func openInside(pid int, cgroup string) ([]*os.File, error) {
	if err := os.MkdirAll(cgroup, 0o755); err != nil {
		return nil, err
	}
	files, err := sys.OpenNamespaces(pid)
	if err != nil {
		return nil, err
	}
	f, err := os.Open(cgroup)
	if err != nil {
		sys.CloseAll(files)
		return nil, err
	}
	return append(files, f), nil
}

func (s *supervisor) partition(p *Partition) error {
	if p == nil {
		return model.Errorf(model.ErrInvalid, "a partition requires node groups")
	}
	drops, err := p.drops(func(name string) error {
		_, err := s.node(name)
		return err
	})
	if err != nil {
		return err
	}
	return s.switches.drop(drops)
}

// drops returns the directions in which packets must be dropped. known returns an error for an unknown node.
func (p Partition) drops(known func(string) error) ([]Drop, error) {
	if p.Network != "" {
		if _, err := ParseNetwork(string(p.Network)); err != nil {
			return nil, err
		}
	}
	if len(p.Groups) < 2 {
		return nil, model.Invalidf("partition", "at least two groups of nodes are required, for example n1 n2,n3")
	}
	var seen []string
	for _, g := range p.Groups {
		if len(g) == 0 {
			return nil, model.Invalidf("partition", "a group is empty")
		}
		for _, name := range g {
			if err := known(name); err != nil {
				return nil, err
			}
			if slices.Contains(seen, name) {
				return nil, model.Invalidf("partition", "%s is specified twice", name)
			}
			seen = append(seen, name)
		}
	}
	var drops []Drop
	for i, from := range p.Groups {
		for j, to := range p.Groups {
			if i == j || p.OneWay && i > j {
				continue
			}
			drops = append(drops, product(p.Network.each(), from, to)...)
		}
	}
	return drops, nil
}

func product(networks []Network, from, to []string) []Drop {
	var drops []Drop
	for _, n := range networks {
		for _, f := range from {
			for _, t := range to {
				drops = append(drops, Drop{Network: n, From: f, To: t})
			}
		}
	}
	return drops
}
