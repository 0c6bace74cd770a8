package recovery

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/backup/restore"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/realmsync"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/floating"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/rollout"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// snapshotInterval is the shortest time between two periodic snapshots.
	snapshotInterval = 5 * time.Minute
	// urgentDelay lets the steps of one join or removal share a snapshot.
	urgentDelay = time.Second
	// A node keeps its newest keepRecent snapshots, and the last one of each of the newest keepDays days that have any.
	keepRecent = 12
	keepDays   = 14

	snapshotSuffix = ".gz"
	timeLayout     = "20060102T150405Z"
	// beforeRecovery names the snapshot of the node's configuration from before the last recovery or restore. It does
	// not expire.
	beforeRecovery = "before-recovery"
)

// transient reports whether a key holds runtime state. Such keys change all the time, and mislead once they are old:
// they cause no snapshot, and a restore drops them.
func transient(key string) bool {
	return hasPrefix(key, model.LivePrefix, model.IntentPrefix, model.HAStatusPrefix, model.HACommandPrefix,
		model.HANodePrefix, model.HAHistoryPrefix, model.HAFenceTestPrefix, model.ReplicationPrefix,
		model.BackupJobPrefix, realmsync.RunPrefix) || perStore(key)
}

// perStore reports whether a key is meaningful only in the store that it was written to, and so is never copied to a
// new one.
func perStore(key string) bool {
	return hasPrefix(key, model.AppliedPrefix, model.TaskPrefix, model.JoinPrefix, model.ManagerKey,
		model.HAHealthPrefix, model.HALoadPrefix, model.HAIdlePrefix, model.HABridgesPrefix, restore.IncompletePrefix,
		floating.StatePrefix, rollout.Key)
}

func hasPrefix(key string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(key, p) })
}

// dumpOf copies a node's view of the store.
func dumpOf(snap storecache.Snapshot, node, release string, now time.Time) dump.Dump {
	cluster, _ := storecache.Get[model.Cluster](snap, model.ClusterKey) // a restore refuses a dump without it
	d := dump.Dump{
		Cluster: cluster.Value.Name, UUID: cluster.Value.UUID, Node: node, Release: release, Time: now.Unix(),
		Revision: snap.Revision(),
	}
	for kv := range snap.All("") {
		if !strings.HasPrefix(kv.Key, model.AppliedPrefix) {
			d.KVs = append(d.KVs, kv)
		}
	}
	return d
}

// encode returns a dump as a file to download.
func encode(d dump.Dump) (api.ConfigBackup, error) {
	var buf bytes.Buffer
	err := dump.Write(&buf, d)
	name := fmt.Sprintf("sauh-%s-%s%s", d.Cluster, timeName(d.Time), snapshotSuffix)
	return api.ConfigBackup{Filename: name, Data: buf.Bytes()}, err
}

func timeName(unix int64) string { return time.Unix(unix, 0).UTC().Format(timeLayout) }

// Snapshots is the directory of a node's configuration snapshots.
type Snapshots string

// SnapshotsIn returns the snapshots of a node.
func SnapshotsIn(p nodeconfig.Paths) Snapshots { return Snapshots(filepath.Join(p.State, "snapshots")) }

func (s Snapshots) path(name string) string { return filepath.Join(string(s), name+snapshotSuffix) }

// Run saves a snapshot at once, periodically, after a receive from urgent, and when ctx is done, each time only if the
// configuration has changed.
func (s Snapshots) Run(ctx context.Context, current func() dump.Dump, urgent <-chan struct{}, log *slog.Logger) {
	d := current()
	last, _ := s.Newest(d.UUID) // if there is no snapshot yet, the first dump counts as changed
	saved := versionOf(last)
	for {
		if version := versionOf(d); version != saved {
			if err := s.Save(d); err != nil {
				log.Warn("cannot save a snapshot of the configuration", "err", err)
			} else {
				saved = version
			}
		}
		if ctx.Err() != nil {
			return
		}
		select {
		case <-ctx.Done():
		case <-time.After(snapshotInterval):
		case <-urgent:
			wait.Sleep(ctx, urgentDelay)
		}
		d = current()
	}
}

// version changes when a key is written or deleted that is neither transient nor a log.
type version struct {
	keys     int
	revision int64
}

func versionOf(d dump.Dump) (v version) {
	for _, kv := range d.KVs {
		if !transient(kv.Key) && !hasPrefix(kv.Key, audit.Prefix, audit.TaskLogPrefix) {
			v = version{v.keys + 1, max(v.revision, kv.ModRevision)}
		}
	}
	return v
}

// Save adds a snapshot and deletes those of its cluster that have expired.
func (s Snapshots) Save(d dump.Dump) error {
	name := timeName(d.Time)
	if err := dump.Save(s.path(name), d); err != nil {
		return err
	}
	files, err := os.ReadDir(string(s))
	var days []string
	recent := 0
	for _, file := range slices.Backward(files) {
		other := strings.TrimSuffix(file.Name(), snapshotSuffix)
		taken, parseErr := time.Parse(timeLayout, other)
		if parseErr != nil || s.ofOtherCluster(file.Name(), d.UUID) {
			continue
		}
		day := taken.Format(time.DateOnly)
		lastOfDay := len(days) < keepDays && !slices.Contains(days, day)
		if lastOfDay {
			days = append(days, day)
		}
		if recent++; recent > keepRecent && !lastOfDay && other != name { // the clock may have been set back
			err = errors.Join(err, os.Remove(s.path(other)))
		}
	}
	return err
}

// ofOtherCluster reports whether a file is a snapshot from an earlier membership, which may be the last copy of that
// cluster's configuration.
func (s Snapshots) ofOtherCluster(file, uuid string) bool {
	h, err := readHeader(filepath.Join(string(s), file))
	return err == nil && h.UUID != uuid
}

// DeleteCopies deletes the copies of a cluster's configuration, and so its secrets, from a node that has left it.
func DeleteCopies(p nodeconfig.Paths, uuid string) error {
	s := SnapshotsIn(p)
	files, err := os.ReadDir(string(s))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	for _, file := range files {
		if !s.ofOtherCluster(file.Name(), uuid) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(string(s), file.Name())))
		}
	}
	_ = os.Remove(string(s)) // fails if it has the snapshots of another cluster
	return errors.Join(err, os.RemoveAll(OldStore(p)), discard(p))
}

// SaveBeforeRecovery keeps the configuration that a recovery or restore is about to replace on this node.
func (s Snapshots) SaveBeforeRecovery(d dump.Dump) error { return dump.Save(s.path(beforeRecovery), d) }

// List returns the snapshots, the newest first.
func (s Snapshots) List() ([]api.ConfigSnapshot, error) {
	files, err := os.ReadDir(string(s))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list the configuration snapshots: %w", err)
	}
	list := []api.ConfigSnapshot{}
	for _, file := range files {
		name, ok := strings.CutSuffix(file.Name(), snapshotSuffix)
		info, err := file.Info()
		if !ok || err != nil {
			continue
		}
		row := api.ConfigSnapshot{Name: name, Path: s.path(name), Size: info.Size(), Time: info.ModTime().Unix()}
		if h, err := readHeader(row.Path); err != nil {
			row.Error = err.Error()
		} else {
			row.Cluster, row.Time = h.Cluster, h.Time
		}
		list = append(list, row)
	}
	slices.SortStableFunc(list, func(a, b api.ConfigSnapshot) int { return cmp.Compare(b.Time, a.Time) })
	return list, nil
}

func readHeader(path string) (dump.Header, error) {
	f, err := os.Open(path)
	if err != nil {
		return dump.Header{}, err
	}
	defer f.Close()
	return dump.ReadHeader(f)
}

// Load reads and verifies a snapshot.
func (s Snapshots) Load(name string) (dump.Dump, error) {
	list, err := s.List()
	if err != nil {
		return dump.Dump{}, err
	}
	if !slices.ContainsFunc(list, func(x api.ConfigSnapshot) bool { return x.Name == name }) {
		return dump.Dump{}, model.Errorf(model.ErrNotFound,
			"this node has no configuration snapshot %q; see `sauh cluster snapshots`", name)
	}
	return dump.Load(s.path(name))
}

// Newest returns the intact snapshot of a cluster with the highest revision. Revisions keep growing across recoveries
// and restores, and unlike times they do not depend on a clock.
func (s Snapshots) Newest(uuid string) (dump.Dump, error) {
	list, err := s.List()
	if err != nil {
		return dump.Dump{}, err
	}
	revisions := map[string]int64{}
	for _, row := range list {
		if h, err := readHeader(row.Path); err == nil && h.UUID == uuid && row.Name != beforeRecovery {
			revisions[row.Path] = h.Revision
		}
	}
	slices.SortStableFunc(list, func(a, b api.ConfigSnapshot) int {
		return cmp.Compare(revisions[b.Path], revisions[a.Path])
	})
	for _, row := range list[:len(revisions)] {
		if d, err := dump.Load(row.Path); err == nil {
			return d, nil
		}
	}
	return dump.Dump{}, fmt.Errorf("%s has no intact snapshot of this cluster: %w", s, store.ErrNotFound)
}
