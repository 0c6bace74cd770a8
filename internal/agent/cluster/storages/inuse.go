package storages

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// mayHarmGuests reports whether a change can harm guests that use a storage. next is nil if the storage is removed.
func mayHarmGuests(old pveconf.Storage, next *pveconf.Storage) bool {
	return next == nil || !keepsVolumes(old, *next)
}

// checkChange refuses a change of a storage that would harm a guest. next is nil if the storage is removed. Callers
// repeat it last, after every slow check.
func (s *Service) checkChange(ctx context.Context, old pveconf.Storage, next *pveconf.Storage) error {
	if !mayHarmGuests(old, next) {
		return nil
	}
	if next == nil {
		return s.checkUnused(ctx, old.ID, nil)
	}
	disables, shares := next.Disable && !old.Disable, next.Shared && !old.Shared && next.Unsupported == ""
	same := old
	same.Nodes, same.Disable = next.Nodes, next.Disable
	if shares && next.LateWrites {
		same.Shared, same.LateWrites = true, true
	}
	if !keepsVolumes(same, *next) {
		if err := s.checkUnused(ctx, old.ID, nil); err != nil {
			return fmt.Errorf("while a storage has guest disks, its location and protection cannot change: %w", err)
		}
		return nil
	}
	if err := state.AwaitCached(ctx, s.Store, s.Cache, state.StorageCfgKey); err != nil {
		return err
	}
	snap := s.Cache.Snapshot()
	jobs, err := storecache.Decode(snap, state.ReplicationCfgKey, pveconf.ParseReplications)
	if err != nil {
		return state.InFile(state.ReplicationCfgKey, err)
	}
	resources, err := storecache.Decode(snap, state.HAResourcesKey, pveconf.ParseHAResources)
	if err != nil {
		return state.InFile(state.HAResourcesKey, err)
	}
	listed := func(st pveconf.Storage, node string) bool {
		return len(st.Nodes) == 0 || slices.Contains(st.Nodes, node)
	}
	loses := func(node string) bool { return listed(old, node) && !listed(*next, node) }
	return s.checkUnused(ctx, old.ID, func(g state.Guest) (remedy string) {
		if loses(g.Node) {
			return "the guest is on " + g.Node + ": keep that node in the list, or migrate the guest first"
		}
		// A disabled storage is no longer probed, and gets no fence markers, the files that tell a fenced node to kill
		// its guests. A newly shared one needs stricter self-fencing than a running guest was started with.
		managed := slices.ContainsFunc(resources.Value, func(r pveconf.HAResource) bool {
			return r.VMID == g.ID && r.State != pveconf.HAIgnored
		})
		if managed && (shares || disables && needs(g.Config, old.ID)) {
			return fmt.Sprintf("HA relies on this setting: run `sauh ha remove %s` first", g.ID)
		}
		for _, job := range jobs.Value {
			if job.Guest == g.ID && (shares || loses(job.Target)) {
				steps := "`sauh replication remove " + job.ID + "`"
				if managed {
					steps = "`sauh ha set " + g.SID() + " --state ignored` and " + steps
				}
				return fmt.Sprintf("the guest is replicated to %s: run %s first", job.Target, steps)
			}
		}
		return ""
	})
}

// needs reports whether a guest cannot start without a storage.
func needs(conf *pveconf.Guest, name string) bool {
	names, _ := state.VolumesOf(slices.DeleteFunc(conf.Disks(), state.IsCD), nil)
	return slices.Contains(names, name) || slices.ContainsFunc(pending.Snippets(conf), func(snippet string) bool {
		on, _ := state.VolumeStorage(snippet)
		return on == name
	})
}

// checkUnused refuses a storage on which a guest has a volume or a snippet, or on which a volume is being created. If
// remedyFor is not nil, a guest counts only if remedyFor returns a remedy for it.
func (s *Service) checkUnused(ctx context.Context, name string, remedyFor func(state.Guest) (remedy string)) error {
	if err := state.AwaitCached(ctx, s.Store, s.Cache, state.StorageCfgKey); err != nil {
		return err
	}
	// Check for volumes that are being created first, because such an operation updates its guest's configuration
	// before it releases its hold on the storage.
	if err := s.checkNotHeld(name); err != nil {
		return err
	}
	for _, g := range s.Files.List() {
		remedy := ""
		if remedyFor != nil && g.Err == nil {
			if remedy = remedyFor(g); remedy == "" {
				continue
			}
		}
		if err := checkNotUsedBy(g, name, remedy); err != nil {
			return err
		}
	}
	if err := s.checkNoOrphanOn(name); err != nil {
		return err
	}
	return s.checkNoPendingFailover(name)
}

func checkNotUsedBy(g state.Guest, name, remedy string) error {
	if g.Err != nil && bytes.Contains(g.Raw, []byte(name+":")) {
		return model.Errorf(model.ErrBusy, "storage '%s' is referenced by the configuration of guest %s on %s, which "+
			"cannot be parsed; fix that first", name, g.ID, g.Node)
	}
	for _, snippet := range pending.Snippets(g.Config) {
		if st, _ := state.VolumeStorage(snippet); st == name {
			return model.Errorf(model.ErrBusy, "storage '%s' holds %s, which guest %s or one of its snapshots uses as "+
				"hookscript or in cicustom; %s", name, snippet, g.ID, cmp.Or(remedy, "remove that reference first"))
		}
	}
	for _, volume := range append(pending.Volumes(g.Config), g.Config.KeptVolumes()...) {
		if st, _ := state.VolumeStorage(volume); st == name {
			return model.Errorf(model.ErrBusy, "storage '%s' holds volume %s of guest %s; %s",
				name, volume, g.ID, cmp.Or(remedy, "move or delete the volume first"))
		}
	}
	return nil
}
