package api

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

func (s *server) guestDiskRoutes() []route {
	guest := func(method, rest string) string { return method + " /nodes/{node}/qemu/{vmid}/" + rest }
	own := func(method, rest string) string { return method + " /sauh/nodes/{node}/qemu/{vmid}/" + rest }
	return []route{
		onNode(guest("GET", "snapshot"), s.snapshotList),
		onNode(guest("POST", "snapshot"), s.snapshotCreate, required(text("snapname")), text("description"), flag("vmstate")),
		onNode(guest("GET", "snapshot/{snapname}"), s.snapshotIndex),
		onNode(guest("DELETE", "snapshot/{snapname}"), s.snapshotDelete, flag("force")),
		onNode(guest("GET", "snapshot/{snapname}/config"), s.snapshotConfig),
		onNode(guest("PUT", "snapshot/{snapname}/config"), s.snapshotDescribe, text("description")),
		onNode(guest("POST", "snapshot/{snapname}/rollback"), s.snapshotRollback, flag("start")),
		onNode(guest("POST", "clone"), s.clone, required(integer("newid", int64(model.MinVMID), int64(model.MaxVMID))), text("name"), text("description"),
			flag("full"), text("snapname"), text("storage"), oneOf("format", "raw", "qcow2", "vmdk"), text("target"), text("pool"), refused(count("bwlimit"))),
		onNode(guest("POST", "template"), s.template, text("disk")),
		onNode(guest("PUT", "resize"), s.resize, required(text("disk")), required(text("size")), text("digest"), refused(flag("skiplock"))),
		onNode(guest("POST", "move_disk"), s.moveDisk, required(text("disk")), text("storage"), oneOf("format", "raw", "qcow2", "vmdk"), flag("delete"),
			text("digest"), ours(flag("check")), refused(count("bwlimit")), refused(count("target-vmid")), refused(text("target-disk")), refused(text("target-digest"))),
		onNode(own("POST", "unlock"), s.unlock),
		onNode(own("POST", "rescan"), s.rescan),
		onNode(own("POST", "export"), s.exportDisk, required(text("disk")), required(text("file")), oneOf("format", "raw", "qcow2", "vmdk"), text("snapshot")),
	}
}

// onOwned calls f for a guest of this node.
func (s *server) onOwned(ctx context.Context, c *call, f func(id model.VMID) (string, error)) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	upid, err := f(id)
	if errors.Is(err, model.ErrConflict) {
		return nil, asAPIError(err)
	}
	return upid, err
}

// snapshotList ends with the guest as it is now, as clients expect.
func (s *server) snapshotList(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	all, now, err := s.b.Snapshots.Snapshots(ctx, id)
	if err != nil {
		return nil, err
	}
	out := []obj{}
	for _, snap := range all {
		o := snapshotRow(snap)
		o["snaptime"], o["vmstate"] = snap.Time, b01(snap.Memory)
		if snap.State != "" {
			o["snapstate"] = snap.State
		}
		out = append(out, o)
	}
	current := snapshotRow(now)
	g, err := s.b.Guests.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	cfg, err := s.b.Guests.Config(ctx, id)
	if err != nil {
		return nil, err
	}
	current["running"], current["digest"] = b01(g.Status == "running"), cfg.Digest
	return append(out, current), nil
}

func snapshotRow(snap Snapshot) obj {
	o := obj{"name": snap.Name, "description": snap.Description}
	if snap.Parent != "" {
		o["parent"] = snap.Parent
	}
	return o
}

func (s *server) snapshotCreate(ctx context.Context, c *call) (any, error) {
	return s.onOwned(ctx, c, func(id model.VMID) (string, error) {
		return s.b.Snapshots.CreateSnapshot(ctx, id, SnapshotRequest{c.args["snapname"], c.args["description"], c.args.bool("vmstate")})
	})
}

func (s *server) snapshotIndex(ctx context.Context, c *call) (any, error) {
	if _, err := s.owned(ctx, c); err != nil {
		return nil, err
	}
	return []obj{{"cmd": "rollback"}, {"cmd": "config"}}, nil
}

func (s *server) snapshotDelete(ctx context.Context, c *call) (any, error) {
	return s.onOwned(ctx, c, func(id model.VMID) (string, error) {
		return s.b.Snapshots.DeleteSnapshot(ctx, id, c.args["snapname"], c.args.bool("force"))
	})
}

func (s *server) snapshotConfig(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	return s.keptConfig(ctx, id, c.args["snapname"])
}

// keptConfig is the configuration that a snapshot keeps.
func (s *server) keptConfig(ctx context.Context, id model.VMID, name string) (any, error) {
	values, err := s.b.Snapshots.SnapshotConfig(ctx, id, name)
	if err != nil {
		return nil, err
	}
	out := obj{}
	for k, v := range values {
		out[k] = typedValue(k, v)
	}
	return out, nil
}

func (s *server) snapshotDescribe(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	return nil, s.b.Snapshots.DescribeSnapshot(ctx, id, c.args["snapname"], c.args["description"])
}

func (s *server) snapshotRollback(ctx context.Context, c *call) (any, error) {
	return s.onOwned(ctx, c, func(id model.VMID) (string, error) {
		return s.b.Snapshots.Rollback(ctx, id, c.args["snapname"], c.args.bool("start"))
	})
}

// unmade refuses parameters that would have no effect.
func unmade(a args, why map[string]string) error {
	for name, text := range why {
		if a.has(name) && a[name] != "0" && a[name] != "" {
			return invalidParam(name, "%s", text)
		}
	}
	return nil
}

func (s *server) clone(ctx context.Context, c *call) (any, error) {
	if err := s.poolThere(c); err != nil {
		return nil, err
	}
	if err := unmade(c.args, map[string]string{
		"bwlimit": "copies cannot be slowed down in this version: leave it out",
	}); err != nil {
		return nil, err
	}
	return s.onOwned(ctx, c, func(id model.VMID) (string, error) {
		if err := s.mayClone(ctx, c, id); err != nil {
			return "", err
		}
		if err := s.nothingLeft(ctx, c, model.VMID(c.args.int("newid", 0))); err != nil {
			return "", err
		}
		return s.b.Disks.Clone(ctx, id, CloneRequest{
			NewID: model.VMID(c.args.int("newid", 0)), Name: c.args["name"], Description: c.args["description"], Full: c.args.bool("full"), Linked: c.args["full"] != "" && !c.args.bool("full"),
			Snapshot: c.args["snapname"], Storage: c.args["storage"], Format: c.args["format"], Target: c.args["target"], Pool: c.args["pool"],
		})
	})
}

func (s *server) template(ctx context.Context, c *call) (any, error) {
	return s.onOwned(ctx, c, func(id model.VMID) (string, error) { return s.b.Disks.MakeTemplate(ctx, id, c.args["disk"]) })
}

func (s *server) resize(ctx context.Context, c *call) (any, error) {
	if err := unmade(c.args, map[string]string{"skiplock": "the disks of a guest that is locked are being worked on: wait, or unlock it first"}); err != nil {
		return nil, err
	}
	return s.onOwned(ctx, c, func(id model.VMID) (string, error) {
		cfg, err := s.b.Guests.Config(ctx, id)
		if err != nil {
			return "", err
		}
		if err := c.mayTakeSpace(c.args["disk"], cfg.Values[c.args["disk"]]); err != nil {
			return "", err
		}
		return s.b.Disks.ResizeDisk(ctx, id, c.args["disk"], c.args["size"], c.args["digest"])
	})
}

func (s *server) moveDisk(ctx context.Context, c *call) (any, error) {
	const other = "a disk cannot be given to another guest in this version"
	if err := unmade(c.args, map[string]string{
		"target-vmid": other, "target-disk": other, "target-digest": other, "bwlimit": "copies cannot be slowed down in this version: leave it out",
	}); err != nil {
		return nil, err
	}
	return s.onOwned(ctx, c, func(id model.VMID) (string, error) {
		return s.b.Disks.MoveDisk(ctx, id, MoveDiskRequest{
			Disk: c.args["disk"], Storage: c.args["storage"], Format: c.args["format"], Delete: c.args.bool("delete"), Digest: c.args["digest"], Check: c.args.bool("check"),
		})
	})
}

func (s *server) unlock(ctx context.Context, c *call) (any, error) {
	return s.onOwned(ctx, c, func(id model.VMID) (string, error) { return s.b.Disks.Unlock(ctx, id) })
}

func (s *server) exportDisk(ctx context.Context, c *call) (any, error) {
	format, err := exportFormat(c.args["file"], c.args["format"])
	if err != nil {
		return nil, err
	}
	return s.onOwned(ctx, c, func(id model.VMID) (string, error) {
		return s.b.Disks.ExportDisk(ctx, id, ExportDiskRequest{Disk: c.args["disk"], Snapshot: c.args["snapshot"], File: c.args["file"], Format: format})
	})
}

// exportFormat is the format that the file's name says by its ending, or the one given. They must not contradict each other: an image that is not what
// its name says is refused, or read as something else, by whoever gets it.
func exportFormat(file, given string) (string, error) {
	ending := filepath.Ext(file)
	named := map[string]string{".raw": "raw", ".img": "raw", ".qcow2": "qcow2", ".vmdk": "vmdk"}[strings.ToLower(ending)]
	switch {
	case named == "" && given == "":
		return "", invalidParam("format", "the name of %s does not say which format it is to have: end it with .raw, .img, .qcow2 or .vmdk, or give the format", file)
	case named != "" && given != "" && named != given:
		return "", invalidParam("format", "%s would be %s under a name that ends with %s: leave the format out, or choose another name", file, given, ending)
	}
	return cmp.Or(given, named), nil
}

func (s *server) rescan(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	return orEmpty(s.b.Disks.Rescan(ctx, id))
}
