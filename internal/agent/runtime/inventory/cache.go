package inventory

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// A cluster can have thousands of guests, so the list is cached per node, and only the rows of nodes with changes are
// rebuilt.

// nodeFiles holds the list rows derived from the configurations of one node's guests. It is immutable.
type nodeFiles struct {
	node string
	// count is the number of configuration files, and maxRevision their highest revision. If both are unchanged, so are
	// all files.
	count       int
	maxRevision int64
	rows        []model.Guest // by id
	revisions   []int64       // of each row's configuration
}

// nodeGuests holds the statuses that a node reported (nil if it did not respond), and caches the rows last built from
// them.
type nodeGuests struct {
	reported []model.Guest
	last     atomic.Pointer[nodeRows]
}

type nodeRows struct {
	files *nodeFiles
	rows  *api.GuestRows
}

// Changed implements api.Guests.
func (v *Inventory) Changed() int64 { return v.Cache.Snapshot().Changed() }

// PollRunState implements api.Guests.
func (v *Inventory) PollRunState(ctx context.Context) func(context.Context) []*api.GuestRows {
	revision := v.Cache.Snapshot().Revision()
	statuses := map[string]*nodeGuests{}
	for _, f := range v.knownFiles() {
		statuses[f.node] = &nodeGuests{}
	}
	for node, reported := range v.queryStatuses(ctx, func(string) bool { return true }) {
		statuses[node] = &nodeGuests{reported: reported}
	}
	return func(ctx context.Context) []*api.GuestRows { return v.rows(ctx, statuses, revision) }
}

// rows lists all guests with their current configurations. statuses dates from revision; nodes with newer
// configurations are queried again.
func (v *Inventory) rows(ctx context.Context, statuses map[string]*nodeGuests, revision int64) []*api.GuestRows {
	all, newer := v.knownFiles(), map[string]bool{}
	for _, f := range all {
		if f.maxRevision > revision {
			newer[f.node] = true
		}
	}
	var requeried map[string][]model.Guest
	if len(newer) > 0 {
		requeried = v.queryStatuses(ctx, func(node string) bool { return newer[node] })
	}
	states := v.haStates()
	out := make([]*api.GuestRows, 0, len(all))
	for _, f := range all {
		n := statuses[f.node]
		if reported, ok := requeried[f.node]; ok || n == nil {
			n = &nodeGuests{reported: reported}
		}
		out = append(out, n.rows(f, states))
	}
	return out
}

// haState is what was requested for an HA resource, and its state according to the HA manager.
type haState struct{ requested, status string }

func (v *Inventory) haStates() map[model.VMID]haState {
	snap, requested := v.Cache.Snapshot(), v.Resources.States()
	states := make(map[model.VMID]haState, len(requested))
	for id, want := range requested {
		// an unreadable record is not shown
		record, _ := storecache.Get[ha.Status](snap, model.HAStatusPrefix+state.KindIn(snap, id).SID(id))
		states[id] = haState{string(want), string(record.Value.State)}
	}
	return states
}

// rows merges the node's reported statuses into the rows from the configurations.
func (n *nodeGuests) rows(f *nodeFiles, states map[model.VMID]haState) *api.GuestRows {
	last := n.last.Load()
	outdated := func(g model.Guest) bool { return haState{g.HA, g.HAStatus} != states[g.VMID] }
	if last != nil && last.files == f && !slices.ContainsFunc(last.rows.Guests, outdated) {
		return last.rows
	}
	rows := slices.Clone(f.rows)
	for _, g := range n.reported {
		if i, ok := slices.BinarySearchFunc(rows, g.VMID, byID); ok {
			rows[i] = g
		}
	}
	for i := range rows {
		s := states[rows[i].VMID]
		rows[i].HA, rows[i].HAStatus = s.requested, s.status
	}
	last = &nodeRows{f, &api.GuestRows{Guests: rows}}
	n.last.Store(last)
	return last.rows
}

func byID(g model.Guest, id model.VMID) int { return int(g.VMID) - int(id) }

// knownFiles returns an entry for each node that has guests. It reads only the configurations that changed since the
// last call.
func (v *Inventory) knownFiles() []*nodeFiles {
	snap := v.Cache.Snapshot()
	var now []*nodeFiles
	for kv := range snap.All(model.ConfigPrefix + "nodes/") { // a node's keys are contiguous
		node, _, ok := state.GuestAt(snap, kv.Key)
		if !ok {
			continue
		}
		if len(now) == 0 || now[len(now)-1].node != node {
			now = append(now, &nodeFiles{node: node})
		}
		f := now[len(now)-1]
		f.count, f.maxRevision = f.count+1, max(f.maxRevision, kv.ModRevision)
	}
	last := map[string]*nodeFiles{}
	if known := v.known.Load(); known != nil {
		for _, f := range *known {
			last[f.node] = f
		}
	}
	for i, f := range now {
		was := cmp.Or(last[f.node], &nodeFiles{})
		if was.count == f.count && was.maxRevision == f.maxRevision {
			now[i] = was
		} else {
			f.read(state.GuestsBelow(snap, f.node+"/"), was)
		}
	}
	v.known.Store(&now)
	return now
}

// read fills f from files, reusing the rows in was for unchanged files.
func (f *nodeFiles) read(files []state.Guest, was *nodeFiles) {
	f.rows, f.revisions = make([]model.Guest, 0, len(files)), make([]int64, 0, len(files))
	for _, file := range files {
		i, same := slices.BinarySearchFunc(was.rows, file.ID, byID)
		var row model.Guest
		if same && was.revisions[i] == file.Revision {
			row = was.rows[i]
		} else {
			// The cached configuration would keep the disks that rowOf parses, and so double in size.
			file.Config = file.Config.Clone()
			row = rowOf(file)
		}
		f.rows, f.revisions = append(f.rows, row), append(f.revisions, file.Revision)
	}
}
