package repo

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kopia/kopia/fs"
	"github.com/kopia/kopia/repo/manifest"
	"github.com/kopia/kopia/repo/object"
	"github.com/kopia/kopia/snapshot"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// recordTag is the snapshot tag that holds the backup's record as JSON.
const recordTag = "tag:sauh"

// The kinds of entries besides snapshots. Each attribute of a backup is an entry of its own, so that concurrent changes
// of different attributes do not undo each other.
const (
	notesKind        = "sauh-notes"
	protectedKind    = "sauh-protected"
	verificationKind = "sauh-verification"
	identityKind     = "sauh-identity" // of a backup that was written without one
	damageKind       = "sauh-damage"
	lostBatchKind    = "sauh-lost-manifests"
)

// record is the immutable metadata of a backup.
type record struct {
	Type  backup.Type `json:"type"`
	VMID  model.VMID  `json:"vmid"`
	Time  int64       `json:"time"` // Unix seconds
	Files []part      `json:"files,omitempty"`
	Disks []part      `json:"disks,omitempty"`
	// Tree has one part if the backup has a container's files instead of disks.
	Tree     []part `json:"tree,omitempty"`
	Identity string `json:"identity,omitempty"`
	// Generation is the repository's damage generation when the backup was written; see [damage].
	Generation string `json:"generation,omitempty"`

	// entry is the ID of the snapshot, and root its directory.
	entry string
	root  object.ID
}

// part is a file or a disk of a backup.
type part struct {
	Name   string    `json:"name"`
	Size   int64     `json:"size"`
	Mark   string    `json:"mark,omitempty"`
	Object object.ID `json:"object"`
}

// damage records that corrupt data was found. Each finding starts a new generation, identified by a random string. A
// backup of an earlier generation may refer to the corrupt data.
type damage struct {
	Generation string `json:"generation"`
	Cause      string `json:"cause"`
}

// typeName returns the word for a type in names and formats, or "".
func typeName(t backup.Type) string {
	return map[backup.Type]string{backup.VM: "vm", backup.Container: "ct", backup.Cluster: "config"}[t]
}

func (r record) guest() string { return fmt.Sprintf("/%s/%d", typeName(r.Type), r.VMID) }

func (r record) time() time.Time { return time.Unix(r.Time, 0).UTC() }

func (r record) name() string { return "backup" + r.guest() + "/" + r.time().Format(time.RFC3339) }

// snapshot returns the manifest of a snapshot of r's guest, and the labels of its entry.
func (c *catalog) snapshot(r record, root *snapshot.DirEntry) (snapshot.Manifest, map[string]string) {
	m := snapshot.Manifest{
		Source:    snapshot.SourceInfo{Host: client, UserName: client, Path: r.guest()},
		StartTime: fs.UTCTimestampFromTime(r.time()),
		EndTime:   fs.UTCTimestampFromTime(c.now()),
		Stats:     snapshot.Stats{TotalFileSize: root.FileSize},
		RootEntry: root,
	}
	return m, map[string]string{
		manifest.TypeLabelKey:  snapshot.ManifestType,
		snapshot.HostnameLabel: m.Source.Host,
		snapshot.UsernameLabel: m.Source.UserName,
		snapshot.PathLabel:     m.Source.Path,
	}
}

// snapshotEntry returns the entry that lists the backup. The pin exempts it from kopia's own retention policies.
func (c *catalog) snapshotEntry(r record, root *snapshot.DirEntry) entry {
	m, labels := c.snapshot(r, root)
	m.Tags, m.Pins = map[string]string{recordTag: string(mustJSON(r))}, []string{client}
	return c.newEntry(entryID(snapshot.ManifestType, r.name()), labels, m)
}

// records returns the backups by name. It ignores the snapshots of other programs.
func (c *catalog) records() map[string]record {
	all := map[string]record{}
	for _, id := range slices.Sorted(maps.Keys(c.entries)) {
		var m snapshot.Manifest
		if c.entries[id].Labels[manifest.TypeLabelKey] != snapshot.ManifestType || !c.get(id, &m) {
			continue
		}
		r := record{entry: id, root: m.RootObjectID()}
		if json.Unmarshal([]byte(m.Tags[recordTag]), &r) == nil && typeName(r.Type) != "" && m.IncompleteReason == "" {
			all[r.name()] = r
		}
	}
	return all
}

func (c *catalog) find(name string) (record, error) {
	if r, ok := c.records()[name]; ok {
		return r, nil
	}
	if err := c.checkIntact(); err != nil {
		return record{}, fmt.Errorf("backup %s is not listed: %w", name, err)
	}
	return record{}, model.Errorf(model.ErrNotFound, "backup %s does not exist", name)
}

// checkIntact returns an error if a batch (the catalog entries of one commit) is damaged.
func (c *catalog) checkIntact() error {
	for _, err := range c.damaged {
		return fmt.Errorf("part of the repository's list of backups is damaged: %w", err)
	}
	return nil
}

func (c *catalog) info(r record) backup.Info {
	info := backup.Info{Name: r.name(), Type: r.Type, VMID: r.VMID, Time: r.time(), Format: "kopia-" + typeName(r.Type)}
	if info.Size = totalSize(r.Disks) + totalSize(r.Tree); len(r.Disks)+len(r.Tree) == 0 {
		info.Size = totalSize(r.Files)
	}
	if info.Identity = r.Identity; r.Identity == "" {
		c.get(entryID(identityKind, info.Name), &info.Identity)
	}
	c.get(entryID(notesKind, info.Name), &info.Notes)
	c.get(entryID(protectedKind, info.Name), &info.Protected)
	c.get(entryID(verificationKind, info.Name), &info.Verification)
	return info
}

func totalSize(parts []part) (size int64) {
	for _, p := range parts {
		size += p.Size
	}
	return size
}

func (c *catalog) failedVerification(r record) bool {
	v := c.info(r).Verification
	return v != nil && v.State == backup.Failed
}

func (c *catalog) attribute(kind, name string, value any) entry {
	return c.newEntry(entryID(kind, name), map[string]string{manifest.TypeLabelKey: kind}, value)
}

func (c *catalog) damage() (d damage) {
	c.get(entryID(damageKind, ""), &d)
	return d
}

// reportDamage starts a new generation, after which no backup relies on data that it has not checked. It does nothing
// if the same damage started the current generation.
func (t *target) reportDamage(ctx context.Context, c *catalog, cause error) error {
	if c.damage().Cause == cause.Error() {
		return nil
	}
	return t.commit(ctx, c.attribute(damageKind, "", damage{Generation: rand.Text(), Cause: cause.Error()}))
}

func (t *target) List(ctx context.Context) (all []backup.Info, err error) {
	err = t.run(ctx, func(ctx context.Context, c *catalog) error {
		if err := c.checkIntact(); err != nil {
			backup.Logf(ctx, "warning: %v", err)
		}
		for _, r := range c.records() {
			all = append(all, c.info(r))
		}
		return nil
	})
	return all, err
}

func (t *target) Annotate(ctx context.Context, name string, a backup.Annotation) error {
	return t.runWithReserve(ctx, func(ctx context.Context, c *catalog) error {
		_, err := c.find(name)
		var entries []entry
		if a.Notes != nil {
			entries = append(entries, c.attribute(notesKind, name, a.Notes))
		}
		if a.Protected != nil {
			entries = append(entries, c.attribute(protectedKind, name, a.Protected))
		}
		if a.Verification != nil {
			entries = append(entries, c.attribute(verificationKind, name, a.Verification))
		}
		if a.Identity != nil {
			entries = append(entries, c.attribute(identityKind, name, a.Identity))
		}
		if err != nil || len(entries) == 0 {
			return err
		}
		return t.commit(ctx, entries...)
	})
}

func (t *target) Delete(ctx context.Context, name string) error {
	return t.runWithReserve(ctx, func(ctx context.Context, c *catalog) error {
		r, err := c.find(name)
		if err != nil {
			return err
		}
		if c.info(r).Protected {
			return model.Errorf(model.ErrBusy, "backup %s is protected: remove the protection first", name)
		}
		return t.commit(ctx, c.tombstone(r.entry), c.tombstone(entryID(notesKind, name)),
			c.tombstone(entryID(identityKind, name)),
			c.tombstone(entryID(protectedKind, name)), c.tombstone(entryID(verificationKind, name)))
	})
}

// runWithReserve is run for operations that must work on a full target: it deletes reserveBlob to make space, and
// retries. The next backup recreates that blob.
func (t *target) runWithReserve(ctx context.Context, f func(context.Context, *catalog) error) error {
	err := t.run(ctx, f)
	if !errors.Is(err, storage.ErrNoSpace) {
		return err
	}
	if err := t.store.DeleteBlob(ctx, reserveBlob); err != nil {
		return err
	}
	return t.run(ctx, f)
}
