package recovery

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// The name prefixes of markers, which are small records that nodes write to a shared storage. The storage probes write
// those in healthGroup.
const (
	fenceGroup  = "fence/"
	healthGroup = "health/"
)

// sharedMarkers gives one node access to a cluster's markers on the shared storages.
type sharedMarkers struct {
	cluster string // UUID
	set     storages.Set
}

// nameOf returns the name that identifies a node in marker names. For "", it returns the cluster's name.
func (b sharedMarkers) nameOf(node string) string {
	return guest.NewProtector(guest.ProtectorDeps{Cluster: b.cluster}).MarkerName(node)
}

func (b sharedMarkers) claimPrefix() string { return fenceGroup + "generation-" + b.nameOf("") + "-" }

// storageNames lists the shared storages for guest disks that this node may use.
func (b sharedMarkers) storageNames() (names []string) {
	for _, s := range b.set.All {
		disks := slices.Contains(s.Content, storage.Images) || slices.Contains(s.Content, storage.RootDir)
		if s.Shared && s.Unsupported == "" && !s.Disable && s.OnNode(b.set.Node) && disks {
			names = append(names, s.ID)
		}
	}
	return names
}

// storagesWrittenBy lists the shared storages that hold one of the writable disks.
func (b sharedMarkers) storagesWrittenBy(disks []pveconf.Disk) []string {
	writable := slices.DeleteFunc(slices.Clone(disks), func(d pveconf.Disk) bool { return d.CDROM || d.ReadOnly })
	return slices.DeleteFunc(b.set.NamesOf(writable), func(name string) bool {
		return !slices.ContainsFunc(b.set.All, func(s pveconf.Storage) bool { return s.ID == name && s.Shared })
	})
}

// forEachParallel calls f for all names in parallel, so that a storage that hangs delays no other. It returns the
// results of the calls that succeeded, and the errors of the others, by name.
func forEachParallel[T any](names []string, f func(name string) (T, error)) (map[string]T, map[string]error) {
	results, failed := map[string]T{}, map[string]error{}
	var wg sync.WaitGroup
	var mu sync.Mutex
	for _, name := range names {
		wg.Go(func() {
			result, err := f(name)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[name] = err
			} else {
				results[name] = result
			}
		})
	}
	wg.Wait()
	return results, failed
}

func (b sharedMarkers) open(name string) (storage.MarkerStore, error) {
	d, err := b.set.Driver(name)
	if err != nil {
		return nil, err
	}
	markers, ok := d.(storage.MarkerStore)
	if !ok {
		return nil, fmt.Errorf("storage %s cannot be shared, because it keeps no fence markers", name)
	}
	return markers, nil
}

func (b sharedMarkers) read(ctx context.Context, name, prefix string) (map[string][]byte, error) {
	s, err := b.open(name)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, b.set.Timeout())
	defer cancel()
	return s.Markers(ctx, prefix)
}

func (b sharedMarkers) write(ctx context.Context, name, marker string, value []byte) error {
	s, err := b.open(name)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, b.set.Timeout())
	defer cancel()
	return s.SetMarker(ctx, marker, value)
}

// claims reads a storage's generation markers. With such a marker, a generation (the cluster as rebuilt by one recovery
// or restore) claims the storage for its guests.
func (b sharedMarkers) claims(ctx context.Context, name string) ([]generation.Marker, error) {
	values, err := b.read(ctx, name, b.claimPrefix())
	if err != nil {
		return nil, err
	}
	var markers []generation.Marker
	for marker, value := range values {
		var m generation.Marker
		if err := json.Unmarshal(value, &m); err != nil {
			return nil,
				fmt.Errorf("marker %s on storage %s is damaged; delete it if no other cluster of this name runs: %w",
					marker, name, err)
		}
		markers = append(markers, m)
	}
	return markers, nil
}

func (b sharedMarkers) claim(ctx context.Context, name string, m generation.Marker) error {
	return b.write(ctx, name, fmt.Sprintf("%s%d-%s", b.claimPrefix(), m.Number, m.Node), state.MustJSON(m))
}

// fenceEpoch returns the epoch in a node's fence marker, 0 if there is none. Like SBD's poison pill, a fence marker
// tells a node that it was fenced. The epoch is a counter that rises with each fencing.
func (b sharedMarkers) fenceEpoch(ctx context.Context, name, node string) (uint64, error) {
	marker := fenceGroup + b.nameOf(node)
	values, err := b.read(ctx, name, marker)
	epoch, _ := lease.ParseFenceMarker(values[marker]) // the node's self-fencing daemon also ignores an invalid marker
	return epoch, err
}

func (b sharedMarkers) fence(ctx context.Context, name, node string, epoch uint64) error {
	return b.write(ctx, name, fenceGroup+b.nameOf(node), lease.FormatFenceMarker(epoch))
}

// isFileBased reports whether a storage has a file path for fence markers. Every release of Sauh writes fence markers
// to such storages.
func (b sharedMarkers) isFileBased(name string) bool {
	d, err := b.set.Driver(name)
	return err == nil && d.FenceMarkerPath(b.nameOf("")) != ""
}
