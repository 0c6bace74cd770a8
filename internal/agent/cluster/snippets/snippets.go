// Package snippets makes a guest's hook script and cloud-init files available on the other nodes to which it moves.
//
// A snippet on a storage that is not shared is a file on one node. The node that owns the guest keeps a copy of it in
// the store, outside the configuration files, so neither the API nor the configuration mount shows it. A node that does
// not have the same file uses the copy. [record.next] decides when a node's file replaces the copy.
//
// Invariants: no file on a storage is ever written; a guest gets the copy of its own file, whatever other guests have
// under that name; the copies stay within maxTotal, and one that no guest uses is deleted.
//
// Start reading with [record], then [Service.Substitute] and [Service.Run].
package snippets

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node     string
	Log      *slog.Logger
	Store    store.Store
	Cache    *storecache.Cache
	Storages *storages.Service
	Quorate  func() bool
}

// Service keeps the copies of snippets, and finds a guest's snippets on this node.
type Service struct {
	Deps

	digests sync.Map // by path: cachedFile
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d} }

// Copy is a snippet from the store.
type Copy struct {
	// Data must not be modified.
	Data       []byte
	Executable bool
	// Source is the node that has the original.
	Source string
	// Shadows means that this node has a different file of that name, which the guest does not use.
	Shadows bool
}

// Note tells the user which file a start uses.
func (c *Copy) Note(volume string) string {
	note := "using the copy of " + volume + " from node " + c.Source
	if c.Shadows {
		note += "; this node has a different file of that name, which takes over if you edit or touch it"
	}
	return note
}

// Substitute returns the copy that a guest uses on this node in place of the volume's file, or nil if it uses the file,
// which need not exist. For a guest of another node, it answers as if the guest had moved here. It changes nothing.
func (s *Service) Substitute(ctx context.Context, id model.VMID, volume string, set storages.Set) (*Copy, error) {
	if localPath(set, volume) == "" {
		return nil, nil
	}
	snap := s.Cache.Snapshot()
	if recordIn(snap, id, volume).Revision == 0 && s.borrowRecord(snap, volume).Source == "" {
		return nil, nil
	}
	local, err := s.inspect(ctx, set, volume)
	if err != nil && recordIn(snap, id, volume).Revision == 0 {
		return nil, nil //nolint:nilerr // the file may exist, and the caller's own access to it reports the error
	}
	r := s.desiredRecord(snap, id, volume, true, local)
	data, stored := snap.Get(dataPrefix + r.Digest)
	switch {
	case r.Source == "" || local.exists() && local.content == r.content:
		return nil, nil
	case stored:
		return &Copy{Data: data.Value, Executable: r.Executable, Source: r.Source, Shadows: local.exists()}, nil
	case err != nil || r.Source == s.Node:
		return nil, nil //nolint:nilerr // the caller's own access to the file reports it
	}
	return nil, model.Errorf(model.ErrNotFound, "%s exists only on node %s: %v", volume, r.Source, whyNoCopy(r.content))
}

// CloudInit reads the files that a guest's cicustom names, as [Service.Read] does.
func (s *Service) CloudInit(
	ctx context.Context, id model.VMID, c pveconf.CICustom, set storages.Set, note func(string),
) (out cloudinit.Custom, err error) {
	for _, f := range []struct {
		volume string
		text   *[]byte
	}{{c.User, &out.User}, {c.Network, &out.Network}, {c.Meta, &out.Meta}, {c.Vendor, &out.Vendor}} {
		if f.volume == "" {
			continue
		}
		if *f.text, err = s.Read(ctx, id, f.volume, set, note); err != nil {
			return out, fmt.Errorf("cicustom: %w", err)
		}
	}
	return out, nil
}

// Read returns the content of a snippet in a guest's cicustom. It calls note, unless that is nil, if it is a copy.
func (s *Service) Read(
	ctx context.Context, id model.VMID, volume string, set storages.Set, note func(string),
) ([]byte, error) {
	if allowedForCloudInit(set, volume) {
		c, err := s.Substitute(ctx, id, volume, set)
		if err != nil {
			return nil, err
		}
		if c != nil {
			if note != nil {
				note(c.Note(volume))
			}
			return append([]byte{}, c.Data...), nil // an empty snippet is not nil
		}
	}
	name, _ := state.VolumeStorage(volume)
	drv, err := set.Driver(name)
	if err != nil {
		return nil, err
	}
	files, ok := drv.(storage.SnippetStore)
	if !ok {
		return nil, model.Errorf(model.ErrInvalid,
			"storage %s does not support snippets; put %s on a directory storage",
			name, volume)
	}
	return files.Snippet(ctx, volume)
}

// allowedForCloudInit repeats a storage's rules for which snippets cloud-init may read, so that a stored copy does not
// bypass them. Hook scripts are exempt: only root can set them, so they may be hidden files, in subdirectories, or on a
// storage that does not allow snippets.
func allowedForCloudInit(set storages.Set, volume string) bool {
	st, name := find(set, volume)
	return slices.Contains(st.Content, storage.Snippets) && !strings.Contains(name, "/") &&
		!strings.HasPrefix(name, ".")
}

// CatchUp waits briefly until this node knows the copies that a guest's previous owner saved. A start calls it first.
func (s *Service) CatchUp(ctx context.Context, conf *pveconf.Guest, set storages.Set) {
	if len(localVolumes(conf, set)) > 0 {
		ctx, cancel := context.WithTimeout(ctx, storeTimeout)
		defer cancel()
		_ = state.AwaitCached(ctx, s.Store, s.Cache, sequenceKey) // on failure, use the cache as it is
	}
}

// CheckLimits refuses the snippets that next has, and old does not, if the store cannot hold their copies. It is for
// guests that HA manages or is about to manage; old may be nil. Any node can call it.
func (s *Service) CheckLimits(ctx context.Context, id model.VMID, old, next *pveconf.Guest) error {
	snap := s.Cache.Snapshot()
	set, err := s.Storages.In(snap)
	if err != nil {
		return err
	}
	g, exists := state.OwnerIn(snap, id)
	total, counted := usedBytes(snap), map[string]bool{}
	for _, volume := range localVolumes(next, set) {
		if old != nil && slices.Contains(pending.Snippets(old), volume) {
			continue
		}
		r := recordIn(snap, id, volume).Value
		if !exists || g.Node == s.Node {
			local, _ := s.inspect(ctx, set, volume) // a start reports a file that cannot be read
			r = s.desiredRecord(snap, id, volume, true, local)
		}
		if r.Source == "" || isStored(snap, r.content) || counted[r.Digest] {
			continue
		}
		counted[r.Digest] = true
		if total += r.Size; r.tooLarge() || total > maxTotal {
			return model.Errorf(model.ErrInvalid, "HA could not start guest %s on another node without %s: %v",
				id, volume, whyNoCopy(r.content))
		}
	}
	return nil
}

// Source returns the node that has the original of a guest's snippet, or "".
func (s *Service) Source(id model.VMID, volume string) string {
	return recordIn(s.Cache.Snapshot(), id, volume).Value.Source
}

// desiredRecord returns what a guest's record for a volume should be, given this node's file.
func (s *Service) desiredRecord(snap storecache.Snapshot, id model.VMID, volume string, owner bool, local file) record {
	r := recordIn(snap, id, volume).Value
	if r.Source == "" && !local.exists() {
		r = s.borrowRecord(snap, volume)
	}
	if !owner {
		return r.follow(s.Node, local)
	}
	return r.next(s.Node, local, isStored(snap, r.content), r.Owner != s.Node && isResource(snap, id))
}

// borrowRecord returns the record of any other guest on this node that uses the volume, or the zero record. It
// substitutes for a missing file when a guest refers to the volume for the first time, as the clone of a recovered
// guest does.
func (s *Service) borrowRecord(snap storecache.Snapshot, volume string) record {
	for kv := range snap.All(recordPrefix) {
		if id, v := parseRecordKey(kv.Key); v == volume {
			if r := recordIn(snap, id, volume).Value; r.Owner == s.Node {
				return r
			}
		}
	}
	return record{}
}

// isResource reports whether a guest is an HA resource, in any requested state.
func isResource(snap storecache.Snapshot, id model.VMID) bool {
	// without a valid file, HA manages no guest either
	all, _ := state.Effective(snap, state.HAResourcesKey, pveconf.ParseHAResources)
	return slices.ContainsFunc(all.Value, func(r pveconf.HAResource) bool { return r.VMID == id })
}

// localVolumes returns the snippets of a configuration, with its pending changes and snapshots, that need a copy.
func localVolumes(conf *pveconf.Guest, set storages.Set) []string {
	return slices.DeleteFunc(volumesOf(conf), func(volume string) bool { return localPath(set, volume) == "" })
}

func volumesOf(conf *pveconf.Guest) []string {
	return slices.Compact(slices.Sorted(slices.Values(pending.Snippets(conf))))
}
