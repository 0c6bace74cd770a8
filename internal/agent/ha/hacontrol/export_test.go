package hacontrol

import (
	"context"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (x *ClusterRecords) Policy() *ha.Policy { return &x.policy }

func (x *ClusterRecords) States() *map[model.VMID]pveconf.HAState { return &x.states }

func (x *ClusterRecords) Storages() *[]pveconf.Storage { return &x.storages }

func (m *Manager) SaveLastValid(ctx context.Context) { m.saveLastValid(ctx) }

func (w *Worker) Starts() **startSeries { return &w.starts }

type Machine = machine

func (mc machine) Run(ctx context.Context, changes ...<-chan struct{}) { mc.run(ctx, changes...) }

func (ss *startSeries) EndUnless(wanted func(model.VMID) bool) { ss.endUnless(wanted) }

func (w *Worker) ReleaseExited(ctx context.Context) { w.releaseExited(ctx) }
