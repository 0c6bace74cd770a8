package lxcct

import (
	"context"
	"io"
	"math"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
)

// ServiceDeps are the dependencies of [Service].
type ServiceDeps struct {
	Runtime   *Runtime
	Files     state.Guests
	Processes *guest.Table
	Memory    *guest.Memory
	Storages  *storages.Service
	Protector *guest.Protector
	// Admit returns an error while another generation of the cluster, that is, the cluster before or after a `sauh
	// cluster recover`, can write to the guest's shared storages.
	Admit func(context.Context, *pveconf.Guest, storages.Set) error
	// Replicates reports whether a guest has a synchronous replication job.
	Replicates func(model.VMID) bool
}

// Service works on the running containers of this node.
type Service struct{ ServiceDeps }

// NewService returns a new [Service]. It starts nothing.
func NewService(d ServiceDeps) *Service { return &Service{ServiceDeps: d} }

var _ api.Containers = (*Service)(nil)

// find returns a running container of this node, or nil if it is stopped.
func (s *Service) find(id model.VMID) (*Container, error) {
	f, err := s.Files.Own(id)
	if err != nil {
		return nil, err
	}
	if f.Kind() != model.CT {
		return nil, model.Errorf(model.ErrInvalid, "guest %s is not a container", id)
	}
	return Of(s.Processes.Get(id)), s.Processes.Unknown(id)
}

func (s *Service) running(id model.VMID) (*Container, error) {
	c, err := s.find(id)
	if err == nil && c == nil {
		err = model.Errorf(model.ErrInvalid, "container %s is not running; start it with `sauh ct start %[1]s`", id)
	}
	return c, err
}

// Exec implements api.Containers.
func (s *Service) Exec(ctx context.Context, id model.VMID, r api.ExecRequest) (int, error) {
	c, err := s.running(id)
	if err != nil {
		return 0, err
	}
	command := lxc.Command{Args: r.Command, Env: r.Env}
	if r.Terminal == nil {
		return c.Exec(ctx, command, r.Stdin, r.Stdout, r.Stderr)
	}
	terminal, err := c.ExecTerminal(command, clampUint16(r.Terminal.Columns), clampUint16(r.Terminal.Rows))
	if err != nil {
		return 0, err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	session, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() {
		defer func() { _ = terminal.Close() }()
		for resize := r.Resize; ; {
			select {
			case <-session.Done():
				return
			case size, ok := <-resize:
				if !ok {
					resize = nil
					continue
				}
				_ = terminal.Resize(clampUint16(size.Columns), clampUint16(size.Rows)) // the command may have ended
			}
		}
	})
	if r.Stdin != nil {
		go func() { _, _ = io.Copy(terminal, r.Stdin) }() // it ends when the caller closes the stream
	}
	if r.Stdout == nil {
		r.Stdout = io.Discard
	}
	if _, err := io.Copy(r.Stdout, terminal); ctx.Err() != nil {
		return 0, context.Cause(ctx)
	} else if err != nil {
		return 0, err
	}
	return terminal.Wait(), nil
}

func clampUint16(n int) uint16 { return uint16(min(max(n, 0), math.MaxUint16)) }

// Push implements api.Containers.
func (s *Service) Push(ctx context.Context, id model.VMID, file api.ContainerFile, content io.Reader) error {
	c, err := s.running(id)
	if err != nil {
		return err
	}
	return c.Push(ctx, lxc.File(file), content)
}

// Pull implements api.Containers.
func (s *Service) Pull(_ context.Context, id model.VMID, path string) (io.ReadCloser, error) {
	c, err := s.running(id)
	if err != nil {
		return nil, err
	}
	return c.Pull(path)
}

// Interfaces implements api.Containers.
func (s *Service) Interfaces(_ context.Context, id model.VMID) ([]api.ContainerInterface, error) {
	c, err := s.find(id)
	if err != nil || c == nil {
		return nil, err
	}
	all, err := c.Interfaces()
	var out []api.ContainerInterface
	for _, i := range all {
		out = append(out, api.ContainerInterface(i))
	}
	return out, err
}
