package cephadmin

import (
	"context"
	"os"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
)

// CephState implements api.CephDaemons.
func (c *Service) CephState(ctx context.Context) (api.CephState, error) {
	s := api.CephState{Installed: daemons.Installed() == nil, Daemons: []api.CephDaemon{}}
	if local, err := os.ReadFile(ceph.DefaultConf); err == nil {
		s.External = !ceph.IsShared(local)
	}
	if kv, ok := c.Cache.Snapshot().Get(ConfKey); ok {
		conf := ceph.ParseShared(kv.Value)
		s.Initialized, s.Size, s.MinSize, s.Small = true, conf.Size, conf.MinSize, conf.Small
		s.Network = conf.Public.String()
		if conf.Private.IsValid() {
			s.ClusterNetwork = conf.Private.String()
		}
	} else if network, err := c.network("", "network"); err == nil {
		s.Network = network.String()
	}
	for _, d := range c.Supervisor.States(ctx) {
		state := api.CephDaemonFailed
		if d.PID != 0 {
			state = api.CephDaemonRunning
		} else if d.Stopped {
			state = api.CephDaemonStopped
		}
		s.Daemons = append(s.Daemons, api.CephDaemon{
			Kind: d.Kind, ID: d.ID, State: state, PID: d.PID, MemoryBytes: d.MemoryBytes, Device: d.Device,
		})
	}
	return s, nil
}

// StartCeph implements api.CephDaemons.
func (c *Service) StartCeph(ctx context.Context, service string) (string, error) {
	return c.control(ctx, "cephstart", service, func(ctx context.Context, t *task.Task) error {
		return c.Supervisor.Start(ctx, service, t.Logf)
	})
}

// StopCeph implements api.CephDaemons.
func (c *Service) StopCeph(ctx context.Context, service string, force bool) (string, error) {
	return c.control(ctx, "cephstop", service, func(ctx context.Context, t *task.Task) error {
		return c.Supervisor.Stop(ctx, service, force, t.Logf)
	})
}

// RestartCeph implements api.CephDaemons.
func (c *Service) RestartCeph(ctx context.Context, service string) (string, error) {
	id := c.Node
	if service != "" {
		if _, err := c.Supervisor.Select(service); err != nil {
			return "", err
		}
		id = service
	}
	return c.startTask(ctx, "cephrestart", id, func(ctx context.Context, t *task.Task, _ map[string][]byte) error {
		return c.Supervisor.Restart(ctx, service, t.Logf)
	})
}

// control starts a task that acts on the daemons that service selects. It does not read the cluster store, so it also
// works without quorum.
func (c *Service) control(ctx context.Context, typ, service string, f func(context.Context, *task.Task) error,
) (string, error) {
	if _, err := c.Supervisor.Select(service); err != nil {
		return "", err
	}
	if service == "" {
		service = c.Node
	}
	return c.Tasks.Start(ctx, typ, service, func(ctx context.Context, t *task.Task) error {
		ctx, cancel := context.WithTimeout(ctx, taskTimeout)
		defer cancel()
		return f(ctx, t)
	})
}
