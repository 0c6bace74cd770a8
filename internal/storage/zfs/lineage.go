package zfs

import (
	"context"
	"errors"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

var (
	_ storage.Replicator = (*Driver)(nil)
	_ storage.Bookmarker = (*Driver)(nil)
	_ storage.Estimator  = (*Driver)(nil)
)

// Lineage implements storage.Replicator.
func (d *Driver) Lineage(ctx context.Context, volid string) (storage.Lineage, error) {
	name, err := d.datasetName(volid)
	if err != nil {
		return storage.Lineage{}, err
	}
	return d.call(ctx, func() (l storage.Lineage, err error) {
		x, err := d.find(ctx, name)
		// cleanUpAndCheckSpace restores the name of a replica that was being replaced
		if errors.Is(err, storage.ErrNotFound) && d.cleanUpAndCheckSpace(ctx, 0) == nil {
			x, err = d.find(ctx, name)
		}
		if err != nil {
			return l, err
		}
		return d.lineage(ctx, x)
	})
}

// withLineage calls f with a volume's dataset and lineage.
func (d *Driver) withLineage(ctx context.Context, volid string, f func(x dataset, l storage.Lineage) error) error {
	name, err := d.datasetName(volid)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error {
		x, err := d.find(ctx, name)
		if err != nil {
			return err
		}
		l, err := d.lineage(ctx, x)
		if err != nil {
			return err
		}
		return f(x, l)
	})
}

// lineage lists a volume's snapshots with the IDs that they have on every node: the guid on OpenZFS, which bookmarks
// share, or else idProperty.
func (d *Driver) lineage(ctx context.Context, x dataset) (storage.Lineage, error) {
	l := storage.Lineage{Replica: x.replica}
	types, id := "snapshot", idProperty
	openZFS, err := d.isOpenZFS(ctx)
	if err != nil {
		return l, err
	}
	if x.zvol || x.isSubvolume() && openZFS {
		types, id = "snapshot,bookmark", "guid"
	}
	out, err := d.zfs(ctx, "list", "-H", "-r", "-d", "1", "-t", types, "-o", "name,"+id, x.name)
	for line := range strings.Lines(out) {
		name, id, _ := strings.Cut(strings.TrimSpace(line), "\t")
		if id == "-" {
			id = ""
		}
		if _, snapshot, ok := strings.Cut(name, "@"); ok && !isView(snapshot) {
			l.Marks = append(l.Marks, storage.Mark{Snapshot: snapshot, ID: id})
		} else if _, bookmark, ok := strings.Cut(name, "#"); ok && !isView(bookmark) {
			l.Bookmarks = append(l.Bookmarks, storage.Mark{Snapshot: bookmark, ID: id})
		}
	}
	return l, err
}

func idOf(marks []storage.Mark, name string) string {
	for _, m := range marks {
		if m.Snapshot == name {
			return m.ID
		}
	}
	return ""
}

func hasID(marks []storage.Mark, id string) bool {
	return slices.ContainsFunc(marks, func(m storage.Mark) bool { return m.ID == id })
}

// Bookmark implements storage.Bookmarker. zfs-fuse has no bookmarks, and there this does nothing.
func (d *Driver) Bookmark(ctx context.Context, volid, snapshot, bookmark string) error {
	name, err := d.mutableDatasetName(volid, "volid")
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error {
		if supported, err := d.isOpenZFS(ctx); !supported {
			return err
		}
		x, err := d.find(ctx, name)
		if err != nil || !x.zvol && !x.isSubvolume() {
			return err
		}
		l, err := d.lineage(ctx, x)
		if err != nil {
			return err
		}
		current, want := idOf(l.Bookmarks, bookmark), idOf(l.Marks, snapshot)
		switch {
		case want == "":
			return d.noSnapshotError(volid, snapshot)
		case current == want:
			return nil
		case current != "":
			if _, err := d.zfs(ctx, "destroy", x.name+"#"+bookmark); err != nil {
				return err
			}
		}
		_, err = d.zfs(ctx, "bookmark", x.name+"@"+snapshot, x.name+"#"+bookmark)
		return err
	})
}

func (d *Driver) noSnapshotError(volid, snapshot string) error {
	return model.Errorf(storage.ErrNotFound, "volume %s has no snapshot %s created by this storage", volid, snapshot)
}
