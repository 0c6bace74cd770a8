package guest

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Disks serves snapshots, clones and disk operations.
type Disks struct {
	snapshots  api.GuestSnapshots
	guests     api.Guests
	accounts   api.Access
	storages   api.Storages
	disks      api.GuestDisks
	tasks      api.Tasks
	checkOwner rest.OwnerCheck
}

// NewDisks returns a handler that uses the given dependencies.
func NewDisks(
	snapshots api.GuestSnapshots,
	guests api.Guests,
	accounts api.Access,
	storages api.Storages,
	disks api.GuestDisks,
	tasks api.Tasks,
	checkOwner rest.OwnerCheck,
) *Disks {
	return &Disks{
		snapshots:  snapshots,
		guests:     guests,
		accounts:   accounts,
		storages:   storages,
		disks:      disks,
		tasks:      tasks,
		checkOwner: checkOwner,
	}
}

// Routes returns the routes that h serves.
func (h *Disks) Routes() []rest.Route {
	guest := func(method, path string) string { return method + " /nodes/{node}/qemu/{vmid}/" + path }
	sauhPattern := func(method, path string) string { return method + " /sauh/nodes/{node}/qemu/{vmid}/" + path }
	ct := func(method, path string) string { return method + " /nodes/{node}/lxc/{vmid}/" + path }
	newID := func(name string) rest.Param { return rest.Integer(name, int64(model.MinVMID), int64(model.MaxVMID)) }
	format := rest.OneOf("format", "raw", "qcow2", "vmdk")
	description := rest.MaxText("description", limits.MaxDescription)
	snapshot := []rest.Param{rest.Required(rest.Text("snapname")), description}
	clone := []rest.Param{
		rest.Required(newID("newid")), description, rest.Flag("full"), rest.Text("snapname"),
		rest.Text("storage"), format, rest.Text("target"), rest.Text("pool"), rest.Count("bwlimit"),
	}
	move := []rest.Param{
		rest.Text("storage"), format, rest.Flag("delete"), rest.Text("digest"), rest.NoSchema(rest.Flag("check")),
		rest.Count("bwlimit"), newID("target-vmid"), rest.Text("target-digest"),
	}
	with := func(shared []rest.Param, more ...rest.Param) []rest.Param { return slices.Concat(shared, more) }
	return append(rest.ForBothKinds(
		rest.OnNode(guest("GET", "snapshot"), h.snapshotList),
		rest.OnNode(guest("GET", "snapshot/{snapname}"), h.snapshotIndex),
		rest.OnNode(guest("DELETE", "snapshot/{snapname}"), h.snapshotDelete, rest.Flag("force")),
		rest.OnNode(guest("GET", "snapshot/{snapname}/config"), h.snapshotConfig),
		rest.OnNode(guest("PUT", "snapshot/{snapname}/config"), h.snapshotDescribe, description),
		rest.OnNode(guest("POST", "snapshot/{snapname}/rollback"), h.snapshotRollback, rest.Flag("start")),
		rest.OnNode(guest("PUT", "resize"), h.resize, rest.Required(rest.Text("disk")),
			rest.Required(rest.Text("size")), rest.Text("digest"), rest.Flag("skiplock")),
		rest.OnNode(sauhPattern("POST", "unlock"), h.unlock),
		rest.OnNode(sauhPattern("POST", "rescan"), h.rescan, rest.Flag("dryrun")),
		rest.OnNode(sauhPattern("POST", "export"), h.exportDisk, rest.Required(rest.Text("disk")),
			rest.Required(rest.Text("file")), format, rest.Text("snapshot")),
	),
		rest.OnNode(guest("POST", "snapshot"), h.snapshotCreate, with(snapshot, rest.Flag("vmstate"))...),
		rest.OnNode(guest("POST", "clone"), h.clone, with(clone, rest.Text("name"))...),
		rest.OnNode(guest("POST", "template"), h.template, rest.Text("disk")),
		rest.OnNode(guest("POST", "move_disk"), h.moveDisk,
			with(move, rest.Required(rest.Text("disk")), rest.Text("target-disk"))...),

		rest.OnNode(ct("POST", "snapshot"), h.snapshotCreate, with(snapshot)...),
		rest.OnNode(ct("POST", "clone"), h.clone, with(clone, rest.Text("hostname"))...),
		rest.WithTimeout(editTimeout, rest.OnNode(ct("POST", "template"), h.templateAndWait)),
		rest.ForContainers(rest.OnNode(sauhPattern("POST", "template"), h.template)),
		rest.OnNode(ct("POST", "move_volume"), h.moveDisk,
			with(move, rest.Required(rest.Text("volume")), rest.Text("target-volume"))...),
	)
}

// diskParam returns the name of the disk parameter of move_disk or move_volume.
func diskParam(c *rest.Call) string {
	if c.Kind == model.CT {
		return "volume"
	}
	return "disk"
}

// withLocalGuest checks that the guest is on this node, and calls f.
func (h *Disks) withLocalGuest(ctx context.Context, c *rest.Call, f func(id model.VMID) (string, error)) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	upid, err := f(id)
	if errors.Is(err, model.ErrConflict) {
		return nil, rest.AsError(err)
	}
	return upid, err
}

// snapshotList ends with the guest's current state, as clients expect.
func (h *Disks) snapshotList(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	all, now, err := h.snapshots.Snapshots(ctx, id)
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, snap := range all {
		o := snapshotRow(snap)
		o["snaptime"], o["vmstate"] = snap.Time, rest.Bit(snap.Memory)
		if snap.State != "" {
			o["snapstate"] = snap.State
		}
		out = append(out, o)
	}
	current := snapshotRow(now)
	g, err := h.guests.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	cfg, err := h.guests.Config(ctx, id)
	if err != nil {
		return nil, err
	}
	current["running"], current["digest"] = rest.Bit(g.Status == "running"), cfg.Digest
	return append(out, current), nil
}

func snapshotRow(snap api.Snapshot) rest.Object {
	o := rest.Object{"name": snap.Name, "description": snap.Description}
	if snap.Parent != "" {
		o["parent"] = snap.Parent
	}
	return o
}

func (h *Disks) snapshotCreate(ctx context.Context, c *rest.Call) (any, error) {
	return h.withLocalGuest(ctx, c, func(id model.VMID) (string, error) {
		return h.snapshots.CreateSnapshot(ctx, id, api.SnapshotRequest{
			Name: c.Args["snapname"], Description: c.Args["description"], Memory: c.Args.Bool("vmstate"),
		})
	})
}

func (h *Disks) snapshotIndex(ctx context.Context, c *rest.Call) (any, error) {
	if _, err := h.checkOwner(ctx, c); err != nil {
		return nil, err
	}
	return []rest.Object{{"cmd": "rollback"}, {"cmd": "config"}}, nil
}

func (h *Disks) snapshotDelete(ctx context.Context, c *rest.Call) (any, error) {
	return h.withLocalGuest(ctx, c, func(id model.VMID) (string, error) {
		return h.snapshots.DeleteSnapshot(ctx, id, c.Args["snapname"], c.Args.Bool("force"))
	})
}

func (h *Disks) snapshotConfig(ctx context.Context, c *rest.Call) (any, error) {
	if _, err := h.checkOwner(ctx, c); err != nil {
		return nil, err
	}
	return snapshotConfigObject(ctx, h.snapshots, c, c.Args["snapname"])
}

// snapshotConfigObject returns the configuration stored in a snapshot.
func snapshotConfigObject(ctx context.Context, snapshots api.GuestSnapshots, c *rest.Call, name string) (any, error) {
	values, err := snapshots.SnapshotConfig(ctx, c.Args.VMID(), name)
	if err != nil {
		return nil, err
	}
	out := rest.Object{}
	var raw []pveconf.Prop
	for _, k := range slices.Sorted(maps.Keys(values)) {
		if !strings.HasPrefix(k, "lxc.") {
			out[k] = typedValue(c.Kind, k, values[k])
			continue
		}
		for v := range strings.SplitSeq(values[k], "\n") {
			raw = append(raw, pveconf.Prop{Key: k, Value: v})
		}
	}
	setRaw(out, raw)
	return out, nil
}

func (h *Disks) snapshotDescribe(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return nil, h.snapshots.DescribeSnapshot(ctx, id, c.Args["snapname"], c.Args["description"])
}

func (h *Disks) snapshotRollback(ctx context.Context, c *rest.Call) (any, error) {
	return h.withLocalGuest(ctx, c, func(id model.VMID) (string, error) {
		if err := cmp.Or(h.mayRollBackContainer(ctx, c, id), h.mayRollBackNetworks(ctx, c, id)); err != nil {
			return "", err
		}
		return h.snapshots.Rollback(ctx, id, c.Args["snapname"], c.Args.Bool("start"))
	})
}

// rejectParams returns the given message for a parameter that is set but would have no effect.
func rejectParams(a rest.Args, why map[string]string) error {
	for name, text := range why {
		if a.Has(name) && a[name] != "0" && a[name] != "" {
			return rest.InvalidParam(name, "%s", text)
		}
	}
	return nil
}

func (h *Disks) clone(ctx context.Context, c *rest.Call) (any, error) {
	if err := checkPoolExists(h.accounts, c); err != nil {
		return nil, err
	}
	limit, err := bandwidthRequest(c)
	if err != nil {
		return nil, err
	}
	return h.withLocalGuest(ctx, c, func(id model.VMID) (string, error) {
		if err := cmp.Or(h.mayClone(ctx, c, id), h.checkClonedNetworks(ctx, c, id)); err != nil {
			return "", err
		}
		if err := checkNoLeftovers(ctx, h.guests, h.storages, c, model.VMID(c.Args.Int("newid", 0))); err != nil {
			return "", err
		}
		return h.disks.Clone(ctx, id, api.CloneRequest{
			NewID: model.VMID(c.Args.Int("newid", 0)), Name: cmp.Or(c.Args["name"], c.Args["hostname"]),
			Description: c.Args["description"], Full: c.Args.Bool("full"),
			Linked:   c.Args["full"] != "" && !c.Args.Bool("full"),
			Snapshot: c.Args["snapname"], Storage: c.Args["storage"], Format: c.Args["format"],
			Target: c.Args["target"], Pool: c.Args["pool"],
			Bandwidth: limit,
		})
	})
}

func (h *Disks) template(ctx context.Context, c *rest.Call) (any, error) {
	return h.withLocalGuest(ctx, c, func(id model.VMID) (string, error) {
		return h.disks.MakeTemplate(ctx, id, c.Args["disk"])
	})
}

// templateAndWait returns no task, because Proxmox VE converts a container before it responds.
func (h *Disks) templateAndWait(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	upid, err := h.disks.MakeTemplate(ctx, id, "")
	if err != nil {
		return nil, err
	}
	return nil, api.PartlyApplied(rest.FinishTask(ctx, h.tasks, upid))
}

func (h *Disks) resize(ctx context.Context, c *rest.Call) (any, error) {
	return h.withLocalGuest(ctx, c, func(id model.VMID) (string, error) {
		cfg, err := h.guests.Config(ctx, id)
		if err != nil {
			return "", err
		}
		if err := mayAllocateSpace(c, c.Args["disk"], cfg.Values[c.Args["disk"]]); err != nil {
			return "", err
		}
		return h.disks.ResizeDisk(ctx, id, api.ResizeDiskRequest{
			Disk: c.Args["disk"], Size: c.Args["size"], Digest: c.Args["digest"], SkipLock: c.Args.Bool("skiplock"),
		})
	})
}

func (h *Disks) moveDisk(ctx context.Context, c *rest.Call) (any, error) {
	if c.Args.Has("target-vmid") {
		return h.reassignDisk(ctx, c)
	}
	const other = "requires target-vmid"
	if err := rejectParams(c.Args, map[string]string{
		"target-" + diskParam(c): other, "target-digest": other,
	}); err != nil {
		return nil, err
	}
	limit, err := bandwidthRequest(c)
	if err != nil {
		return nil, err
	}
	return h.withLocalGuest(ctx, c, func(id model.VMID) (string, error) {
		return h.disks.MoveDisk(ctx, id, api.MoveDiskRequest{
			Disk: c.Args[diskParam(c)], Storage: c.Args["storage"], Format: c.Args["format"],
			Delete: c.Args.Bool("delete"),
			Digest: c.Args["digest"], Check: c.Args.Bool("check"),
			Bandwidth: limit,
		})
	})
}

func (h *Disks) reassignDisk(ctx context.Context, c *rest.Call) (any, error) {
	if c.Args.Has("storage") {
		return nil, rest.InvalidParam("storage", "either set 'storage' or 'target-vmid', but not both")
	}
	for _, name := range []string{"format", "bwlimit"} {
		if c.Args.Has(name) {
			c.Warn("%s has no effect when a disk is reassigned", name)
		}
	}
	return h.withLocalGuest(ctx, c, func(id model.VMID) (string, error) {
		cfg, err := h.guests.Config(ctx, id)
		if err != nil {
			return "", err
		}
		key, target := c.Args[diskParam(c)], model.VMID(c.Args.Int("target-vmid", 0))
		if err := h.mayReassign(ctx, c, key, cfg.Values[key], target); err != nil {
			return "", err
		}
		return h.disks.ReassignDisk(ctx, id, api.ReassignDiskRequest{
			Disk: key, Target: target, TargetDisk: c.Args["target-"+diskParam(c)],
			Digest: c.Args["digest"], TargetDigest: c.Args["target-digest"], Check: c.Args.Bool("check"),
		})
	})
}

func (h *Disks) unlock(ctx context.Context, c *rest.Call) (any, error) {
	return h.withLocalGuest(ctx, c, func(id model.VMID) (string, error) { return h.disks.Unlock(ctx, id) })
}

func (h *Disks) exportDisk(ctx context.Context, c *rest.Call) (any, error) {
	format, err := exportFormat(c.Args["file"], c.Args["format"])
	if err != nil {
		return nil, err
	}
	return h.withLocalGuest(ctx, c, func(id model.VMID) (string, error) {
		return h.disks.ExportDisk(ctx, id, api.ExportDiskRequest{
			Disk: c.Args["disk"], Snapshot: c.Args["snapshot"],
			File: c.Args["file"], Format: format,
		})
	})
}

// exportFormat returns the given format, or the one that the file's extension implies. They must agree, because other
// programs reject or misread an image with the wrong extension.
func exportFormat(file, given string) (string, error) {
	ext := filepath.Ext(file)
	named := map[string]string{".raw": "raw", ".img": "raw", ".qcow2": "qcow2", ".vmdk": "vmdk"}[strings.ToLower(ext)]
	switch {
	case named == "" && given == "":
		return "", rest.InvalidParam("format", "cannot determine the format from the name %s; "+
			"use the extension .raw, .img, .qcow2 or .vmdk, or specify the format", file)
	case named != "" && given != "" && named != given:
		return "", rest.InvalidParam("format",
			"%s would have format %s but extension %s; omit the format, or choose another name", file, given, ext)
	}
	return cmp.Or(given, named), nil
}

func (h *Disks) rescan(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return rest.OrEmpty(h.disks.Rescan(ctx, id, c.Args.Bool("dryrun")))
}
