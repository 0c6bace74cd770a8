// Package nodenetwork stages changes to this node's /etc/network/interfaces, applies them, and rolls them back if they
// disconnect the node. A change is on trial from its reload until probes have shown that the network still works.
// Package netconf edits the text, and package nettrial decides whether to keep the change.
//
// Invariant: /etc/network/interfaces is replaced only after the new configuration has passed its trial, so a node that
// resets in between boots with the old one. Start reading with [Service.ApplyNetwork].
package nodenetwork

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/ifupdown"
	"sauh.dev/sauh/internal/host/sys"
)

// Machine is the node's kernel and ifupdown2.
type Machine interface {
	Host(ctx context.Context) (netconf.Host, error)
	Check(ctx context.Context, c *netconf.Config) error
	Reload(ctx context.Context, from, to *netconf.Config, h netconf.Host) (warnings []string, err error)
	// Announce tells the neighbors the current MAC address of one of this node's addresses.
	Announce(addr netip.Addr)
	// MTU returns the MTU of the interface with the address, or 0 if there is none.
	MTU(addr netip.Addr) int
	// Probe reports whether a target answers before ctx ends.
	Probe(ctx context.Context, t Target) bool
}

// Deps are the dependencies of a [Service].
type Deps struct {
	Node  string
	Paths nodeconfig.Paths
	Tasks *task.List
	Lease lease.Params
	// LeaseRemaining returns the remaining time of this node's lease, according to its guard, the daemon that freezes
	// HA-managed guests when the lease expires.
	LeaseRemaining func(ctx context.Context) (time.Duration, error)
	Nodes          func() []model.Node
	// Online reports whether a node renews its lease.
	Online func(node string) bool
	// HAGuests counts the HA resources of this node and of the cluster.
	HAGuests func() (local, all int)
	// Storages returns when the last successful probe of each shared storage in use started.
	Storages  func() map[string]time.Time
	Addresses Addresses
	// CheckBridges refuses to remove bridges that HA needs on this node.
	CheckBridges func(removed []string) error
	// PublishBridges returns when the store lists the node's current bridges.
	PublishBridges func(context.Context) error
	// Machine is nil for the real one.
	Machine Machine
}

// Service implements api.NodeNetwork.
type Service struct {
	Deps
	system ifupdown.System

	mu       sync.Mutex // serializes changes to the files
	applying atomic.Bool
}

// New returns the network service of this node. An agent with other than the default paths, as in a test, finds
// etc/network in its state directory.
func New(d Deps) *Service {
	s := &Service{Deps: d, system: ifupdown.System{Root: d.Paths.State}}
	if d.Paths.State == nodeconfig.DefaultPaths().State {
		s.system.Root = "/"
	}
	if s.Machine == nil {
		s.Machine = kernel{s.system}
	}
	return s
}

// Applying reports whether a change is on trial or being rolled back.
func (s *Service) Applying() bool { return s.applying.Load() }

func (s *Service) stagedFile() string { return s.system.File() + ".new" }

// baseFile has the digest of the interfaces file from which the staged file was derived.
func (s *Service) baseFile() string { return filepath.Join(s.Paths.State, "network-base") }

// trialFile has the configuration that is on trial. A reboot, which also ends the trial, removes it.
func (s *Service) trialFile() string { return filepath.Join(s.Paths.Run, "network-trial") }

// manager returns the owner of the interfaces, and an error unless Sauh can change them.
func (s *Service) manager() (ifupdown.Manager, error) {
	exists := func(name string) bool {
		_, err := os.Stat(filepath.Join(s.system.Root, name))
		return err == nil
	}
	// A node of the lab (a simulated cluster on one host) sees the programs and the interfaces file of its host, but
	// neither has configured it.
	if !exists("run/systemd/system") && !exists("run/network") {
		return ifupdown.None, model.Errorf(model.ErrUnavailable, "the interfaces of this node were set up by a lab "+
			"or a container runtime, so Sauh cannot change them; use a machine that boots with ifupdown2")
	}
	m := s.system.Manager()
	return m, m.CheckSupported()
}

// files are the interfaces file and its staged successor, which is the same if nothing is staged.
type files struct {
	current, staged *netconf.Config
	// conflict is set if the interfaces file has changed since the first staged edit.
	conflict error
}

func (f files) changed() bool { return f.current.String() != f.staged.String() }

func digest(c *netconf.Config) string { return pveconf.Digest([]byte(c.String())) }

func errConflict() error {
	return model.Errorf(model.ErrConflict, "/etc/network/interfaces was edited after these changes were staged, and "+
		"applying them would undo that edit; revert the staged changes and make them again")
}

func (s *Service) readLocked() (f files, err error) {
	if f.current, err = s.system.Read(); err != nil {
		return f, err
	}
	text, err := os.ReadFile(s.stagedFile())
	if errors.Is(err, fs.ErrNotExist) {
		f.staged = f.current
		return f, nil
	} else if err != nil {
		return f, fmt.Errorf("read the staged network configuration: %w", err)
	}
	if f.staged, err = s.system.Parse(string(text)); err != nil {
		return f, err
	}
	// A staged file that was written by hand has no recorded base.
	if base, err := os.ReadFile(s.baseFile()); err == nil && string(base) != digest(f.current) && f.changed() {
		f.conflict = errConflict()
	}
	return f, nil
}

// changeableLocked returns the files if they may be changed now.
func (s *Service) changeableLocked() (files, error) {
	if _, err := s.manager(); err != nil {
		return files{}, err
	}
	if s.Applying() {
		return files{}, s.errBusy()
	}
	f, err := s.readLocked()
	if err == nil {
		err = f.conflict
	}
	return f, err
}

func (s *Service) errBusy() error {
	return model.Errorf(model.ErrBusy, "node %s is applying network changes; retry when that task has finished", s.Node)
}

// NetworkConfig implements api.NodeNetwork.
func (s *Service) NetworkConfig() (api.NetworkConfig, error) {
	manager, refusal := s.manager()
	out := api.NetworkConfig{Manager: string(manager)}
	if refusal != nil {
		out.ReadOnly = refusal.Error()
	}
	if manager != ifupdown.Ifupdown2 && manager != ifupdown.Ifupdown {
		return out, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	f, err := s.readLocked()
	if err != nil {
		out.ReadOnly = err.Error() // the kernel's interfaces can still be listed
		return out, nil
	}
	out.Current, out.Staged, out.Changes = f.current.Interfaces(), f.staged.Interfaces(),
		netconf.Diff(f.current, f.staged)
	if f.conflict != nil {
		out.Conflict = f.conflict.Error()
	}
	return out, nil
}

// EditNetwork implements api.NodeNetwork.
func (s *Service) EditNetwork(
	ctx context.Context, edit func(*netconf.Config, netconf.Host) (*netconf.Config, error),
) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	f, err := s.changeableLocked()
	if err != nil {
		return err
	}
	host, err := s.host(ctx)
	if err != nil {
		return err
	}
	if f.staged, err = edit(f.staged, host); err != nil {
		return err
	}
	if !f.changed() {
		return s.discardLocked()
	}
	if err := sys.WriteFile(s.baseFile(), []byte(digest(f.current))); err != nil {
		return err
	}
	return s.write(s.stagedFile(), f.staged)
}

// host returns the kernel's network state, plus the addresses of the other nodes. No probe would notice that this node
// has taken one of those, because it would answer the probe itself.
func (s *Service) host(ctx context.Context) (netconf.Host, error) {
	h, err := s.Machine.Host(ctx)
	h.Peers = map[netip.Addr]string{}
	for _, n := range s.Nodes() {
		for _, addr := range addressesOf(n) {
			if n.Name != s.Node {
				h.Peers[addr] = n.Name
			}
		}
	}
	return h, err
}

// write writes a configuration to file. It follows a symbolic link, and keeps the file private if the interfaces file
// is: it can contain passwords.
func (s *Service) write(file string, c *netconf.Config) error {
	if target, err := filepath.EvalSymlinks(file); err == nil {
		file = target
	}
	if info, err := os.Stat(s.system.File()); err == nil && info.Mode().Perm()&0o004 == 0 {
		return sys.WriteFile(file, []byte(c.String()))
	}
	return sys.WritePublicFile(file, []byte(c.String()))
}

// RevertNetwork implements api.NodeNetwork.
func (s *Service) RevertNetwork() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Applying() {
		return s.errBusy()
	}
	return s.discardLocked()
}

func (s *Service) discardLocked() error {
	for _, file := range []string{s.stagedFile(), s.baseFile()} {
		if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("discard the staged network configuration: %w", err)
		}
	}
	return nil
}
