package qemuvm

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// CommandLine implements api.Monitor. It changes nothing, and does not check that the guest's bridges exist.
func (m *Monitors) CommandLine(ctx context.Context, id model.VMID, snapshot string) ([]string, error) {
	conf, err := m.configToShow(id, snapshot)
	if err != nil {
		return nil, err
	}
	if err := m.Runtime.Ready(ctx); err != nil {
		return nil, err
	}
	accel, _, err := m.Runtime.Host.QEMU()
	if err != nil {
		return nil, err
	}
	set, err := m.Storages.Cached()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, set.Timeout())
	defer cancel()
	if d, ok := CloudInitDrive(conf); ok {
		// a clone's first start creates it
		if _, err := set.Lookup(ctx, d.Volume); errors.Is(err, storage.ErrNotFound) {
			if err := conf.Set(d.Key, EmptyDrive); err != nil {
				return nil, err
			}
		}
	}
	rt := m.Runtime
	spec, err := rt.withDefaultKeyboard(qemu.FromConfig(ctx, id, conf, rt.Paths.QEMURun(), accel.Name,
		rt.Resolver(set)))
	if err == nil {
		spec, err = forInstalledQEMU(ctx, spec)
	}
	if err != nil {
		return nil, err
	}
	return append([]string{qemu.Binary}, qemu.Argv(spec)...), nil
}

// configToShow returns a copy of a guest's or a snapshot's configuration. A template is converted with [Startable].
func (m *Monitors) configToShow(id model.VMID, snapshot string) (*pveconf.Guest, error) {
	if _, err := m.Files.Own(id); err != nil {
		return nil, err
	}
	f, err := m.Files.Readable(id)
	if err != nil {
		return nil, err
	}
	if snapshot != "" {
		return snapshotConfig(f, snapshot)
	}
	return Startable(f.Config), nil
}

// Startable returns a copy of a configuration in which a template is an ordinary VM with read-only base volumes. It
// serves checks and displays; templates are never started.
func Startable(conf *pveconf.Guest) *pveconf.Guest {
	conf = conf.Clone()
	if !conf.Template() {
		return conf
	}
	conf.Delete("template")
	for _, d := range conf.Disks() {
		readOnly := d.Props.Set("ro", "1").Print(pveconf.DiskFormat())
		if storage.IsBase(d.Volume) && conf.Set(d.Key, readOnly) != nil {
			conf.Delete(d.Key) // its bus has no read-only disks
		}
	}
	return conf
}

func snapshotConfig(f state.Guest, name string) (*pveconf.Guest, error) {
	snap, ok, err := f.Config.Snapshot(name)
	if err == nil && !ok {
		err = pveconf.NoSnapshot(name)
	}
	return snap.Config, err
}
