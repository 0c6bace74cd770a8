// Package quickstart turns a lab (test nodes in namespaces on one host) into a cluster that is ready to use: three
// nodes, a storage, tested fence devices, a login, the API on the host's loopback, a private network, an image source,
// and a small test VM and container under HA (the probe guest and the probe container). It implements `sauh lab
// quickstart` and `make up`.
//
// It measures nothing (see package study) and configures the nodes only through their public API.
//
// Invariant: every step looks at what exists and adds what is missing, so a run can be interrupted anywhere and
// repeated, and no step deletes a guest or a disk. Start reading with [Run].
package quickstart

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/lab/provision"
)

// Options configure [Run].
type Options struct {
	// Name is the lab's name.
	Name string
	// Storage is dir, zfs, ceph or nfs. "" is that of the previous run, or dir.
	Storage string
	// Port is the first of three ports on 127.0.0.1. 0 keeps those of a running lab, or is lab.APIPort.
	Port int
	// Images is ImagesFromPublisher or ImagesBuilt. "" is that of the previous run, or the first.
	Images string
	// Internet gives nodes and guests internet access. nil is that of the previous run, or false.
	Internet *bool
	// NoContainer leaves the probe container out.
	NoContainer bool
	// GuestBinary is the path of sauh-guest.
	GuestBinary string
	// Program is how the user calls sauh, for the commands that are printed.
	Program string
	// Out receives the progress and the summary.
	Out io.Writer
}

const (
	nodeCount = 3
	// stepTimeout only ends a hang: steps take seconds, and up to a minute on a busy machine without KVM.
	stepTimeout = 5 * time.Minute
	// pollInterval keeps waiting cheap on a machine that is busy emulating guests.
	pollInterval = 250 * time.Millisecond
	// reportInterval is how often a step that has to wait prints the reason.
	reportInterval = 20 * time.Second
)

// setup is the state of one call of Run.
type setup struct {
	Options
	lab      *lab.Lab
	nodes    []lab.NodeStatus
	forward  string // where the host reaches the cluster address; "" in a lab of an earlier release
	state    state
	backend  provision.Backend
	image    string // of the probe guest, in the cache
	template string // of the probe container, in the cache

	network       api.GuestNetwork
	guest         model.Guest
	container     model.Guest       // zero if this machine cannot run containers
	target        string            // a node that the guest can migrate to
	jobs          []api.Replication // of the guest
	web           string            // where the host reaches the web UI
	passwordWorks bool
	rootLogin     bool // root@pam has the generated password
}

// Run creates or completes the cluster and prints how to use it. It needs root. After an error the lab keeps running,
// and another Run continues the setup.
func Run(ctx context.Context, o Options) error {
	s := &setup{Options: o}
	if err := checkPrograms(o.Storage); err != nil {
		return err
	}
	lock, err := lockLab(ctx, o.Name)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := s.startLab(ctx); err != nil {
		return err
	}
	for _, step := range []func(context.Context) error{
		s.clearFaults, s.prepareNodes, s.setInternet, s.configureAgents, s.formCluster, s.addLogin, s.addClusterAddress,
		s.addFenceDevices, s.addStorages, s.addNetwork, s.addImageSource, s.addGuest, s.addContainer,
	} {
		if err := step(ctx); err != nil {
			return fmt.Errorf("%w; the lab is still running (logs: %s): run the command again to continue",
				err, s.lab.Log("*"))
		}
	}
	s.printSummary()
	return nil
}

// lockLab prevents concurrent runs for one lab. An abstract socket is released with its process and leaves no file.
func lockLab(ctx context.Context, name string) (io.Closer, error) {
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "unix", fmt.Sprintf("@sauh-lab-quickstart-%.40s", name))
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, model.Errorf(model.ErrConflict, "another process is setting up lab %s: wait until it has finished",
			name)
	}
	return l, err
}

// openTimeout is far longer than a lab needs to report its status, even on a busy machine.
const openTimeout = 30 * time.Second

// startLab opens or starts the lab and forwards its ports. The steps that can fail on the host come first.
func (s *setup) startLab(ctx context.Context) error {
	openCtx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	var err error
	s.lab, err = lab.Open(openCtx, s.Name)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil && openCtx.Err() != nil: // its guests may be running, so do not restart it automatically
		return fmt.Errorf("lab %s did not respond within %v: stop it with `%s` and run the command again",
			s.Name, openTimeout, s.command("down --keep-data"))
	case err != nil && !errors.Is(err, model.ErrNotFound) && !errors.Is(err, model.ErrUnavailable):
		return err
	}
	listeners, err := s.listen(ctx)
	if err != nil {
		return err
	}
	defer listeners.Close()
	if s.lab != nil {
		s.progress("lab %s is already running: keeping its state and adding only what is missing", s.Name)
	}
	s.progress("preparing the probe guest image")
	if s.image, err = image.Build(ctx, image.Options{Guest: s.GuestBinary}); err != nil {
		return err
	}
	if s.lab == nil {
		s.progress("starting lab %s", s.Name)
		if s.lab, err = lab.Restart(ctx, lab.Config{Name: s.Name, Nodes: nodeCount, Disks: spareDisks}); err != nil {
			return err
		}
		if err := s.readNodes(ctx); err != nil {
			return err
		}
	}
	if listeners != nil {
		if err := s.lab.Forward(ctx, listeners); err != nil {
			return fmt.Errorf("forward the API ports: %w; stop the lab with `%s` and run the command again",
				err, s.command("down --keep-data"))
		}
	}
	return s.loadState()
}

// listen reserves the host's ports. It returns nil if the lab already forwards the right ones.
func (s *setup) listen(ctx context.Context) (lab.Listeners, error) {
	current := 0
	if s.lab != nil {
		if err := s.readNodes(ctx); err != nil {
			return nil, err
		}
		if addr, err := netip.ParseAddrPort(s.nodes[0].Forward); err == nil {
			current = int(addr.Port())
		}
	}
	port := cmp.Or(s.Port, current, lab.APIPort)
	if port == current {
		return nil, nil
	}
	listeners, err := s.listenInsteadOf(ctx, current, port)
	if errors.Is(err, model.ErrConflict) {
		return nil, fmt.Errorf("%w: stop the program that uses it, or choose the first of three free ports with "+
			"--port (make up API_PORT=...)", err)
	}
	return listeners, err
}

// listenInsteadOf listens on the ports that begin at port. If the lab itself holds some of them, it releases its ports,
// but only once the others are known to be free. The cluster address gets the next port, or any free one.
func (s *setup) listenInsteadOf(ctx context.Context, current, port int) (lab.Listeners, error) {
	overlaps := false
	for p := port; current != 0 && p <= port+nodeCount; p++ {
		own := p >= current && p < current+nodeCount || s.forward == fmt.Sprint("127.0.0.1:", p)
		if overlaps = overlaps || own; !own && p < port+nodeCount {
			free, err := lab.ListenLoopback(p, 1)
			if err != nil {
				return nil, err
			}
			free.Close()
		}
	}
	if overlaps {
		if err := s.lab.Forward(ctx, nil); err != nil {
			return nil, err
		}
	}
	listeners, err := lab.ListenLoopback(port, nodeCount)
	if err != nil {
		return nil, err
	}
	if next, err := lab.ListenLoopback(port+nodeCount, 1); err == nil {
		return append(listeners, next...), nil
	}
	other, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		listeners.Close()
		return nil, err
	}
	return append(listeners, other), nil
}

func (s *setup) readNodes(ctx context.Context) error {
	st, err := s.lab.Status(ctx)
	if err != nil {
		return err
	}
	if len(st.Nodes) != nodeCount {
		return model.Errorf(model.ErrConflict,
			"lab %s has %d nodes instead of %d: remove it with `%s`, or choose another --name",
			s.Name, len(st.Nodes), nodeCount, s.command("down"))
	}
	s.nodes, s.forward = st.Nodes, st.Forward
	return nil
}

// withClient calls f with a client for the local socket of a node's agent. The socket is reached through the node's
// init process, whose PID changes with each boot.
func (s *setup) withClient(ctx context.Context, node string, f func(*client.Client) error) error {
	if err := s.readNodes(ctx); err != nil {
		return err
	}
	n := s.node(node)
	if n.PID == 0 {
		return fmt.Errorf("%s is off", node)
	}
	c := client.New(client.Options{Socket: n.Path(client.DefaultSocket)})
	defer c.Close()
	if err := f(c); err != nil {
		return fmt.Errorf("%s: %w", node, err)
	}
	return nil
}

func (s *setup) node(name string) lab.NodeStatus {
	for _, n := range s.nodes {
		if n.Node == name {
			return n
		}
	}
	return lab.NodeStatus{}
}

func nodeNames() []string { return []string{lab.NodeName(1), lab.NodeName(2), lab.NodeName(3)} }

// firstNode creates the cluster and takes the requests that any node could take.
func firstNode() string { return lab.NodeName(1) }

// ensure repeats an idempotent step on a node until it succeeds.
func (s *setup) ensure(ctx context.Context, what, node string, step func(context.Context, *client.Client) error) error {
	return s.retry(ctx, what, func(ctx context.Context) error {
		return s.withClient(ctx, node, func(c *client.Client) error { return step(ctx, c) })
	})
}

// permanentError is an error that waiting does not fix.
type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// retry calls try until it succeeds, fails with a permanentError, or stepTimeout has passed.
func (s *setup) retry(ctx context.Context, what string, try func(context.Context) error) error {
	timeoutCtx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	var reason error
	reported := time.Now()
	for {
		err := try(timeoutCtx)
		switch {
		case err == nil:
			return nil
		case errors.As(err, &permanentError{}):
			return fmt.Errorf("%s: %w", what, err)
		case reason == nil || timeoutCtx.Err() == nil:
			// an interrupted attempt is less informative than the previous one
			reason = err
		}
		wait.Sleep(timeoutCtx, pollInterval)
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("%s: %w", what, ctx.Err())
		case timeoutCtx.Err() != nil:
			return fmt.Errorf("%s: timed out after %v: %w", what, stepTimeout, reason)
		case time.Since(reported) >= reportInterval:
			s.progress("  still waiting to %s: %v", what, reason)
			reported = time.Now()
		}
	}
}

func (s *setup) progress(format string, args ...any) { fmt.Fprintf(s.Out, format+"\n", args...) }

// command is a `sauh lab` command line for this lab that the user can paste.
func (s *setup) command(format string, args ...any) string {
	line := "sudo " + s.Program + " lab "
	if s.Name != lab.DefaultName {
		line += "--name " + s.Name + " "
	}
	return line + fmt.Sprintf(format, args...)
}
