package diskadmin

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// ReassignDisk implements api.GuestDisks.
func (g *Service) ReassignDisk(ctx context.Context, id model.VMID, r api.ReassignDiskRequest) (string, error) {
	check := func() error { _, err := g.planReassign(ctx, id, r); return err }
	if r.Check {
		return "", check()
	}
	return g.checkAndStart(ctx, g.moveType(id), id, "reassignment of "+r.Disk, check, func(
		ctx context.Context, t *task.Task,
	) error {
		unlock, err := g.Tasks.Locks.TryLock(r.Target, "reassignment of a disk from guest "+id.String())
		if err != nil {
			return err
		}
		defer unlock()
		plan, err := g.planReassign(ctx, id, r)
		if err != nil {
			return err
		}
		volume, err := g.Disks.Reassign(ctx, plan, t.Logf)
		if err != nil || strings.HasPrefix(plan.TargetDisk, "unused") {
			return err
		}
		err = g.Editor.EditLocked(context.WithoutCancel(ctx), r.Target,
			singleKeyEdit(plan.TargetDisk, plan.Value(volume)),
			t.Logf)
		if err != nil {
			return fmt.Errorf("guest %s now owns %s, but it could not be attached as %s: %w",
				r.Target, volume, plan.TargetDisk, err)
		}
		t.Logf("attached %s as %s of guest %s", volume, plan.TargetDisk, r.Target)
		return nil
	})
}

func singleKeyEdit(key, value string) api.GuestEdit {
	return api.GuestEdit{Set: map[string]string{key: value}}
}

func (g *Service) planReassign(
	ctx context.Context, id model.VMID, r api.ReassignDiskRequest,
) (disks.Reassignment, error) {
	target, err := g.Files.Owner(r.Target)
	if err == nil && target.Node != g.Node {
		err = model.Invalidf("target-vmid",
			"Both %ss need to be on the same node (%s != %s); migrate one of them first",
			g.Files.Kind(id).Noun(), g.Node, target.Node)
	}
	if err := cmp.Or(err, g.checkDigest(id, r.Digest)); err != nil {
		return disks.Reassignment{}, err
	}
	if err := cmp.Or(g.Files.CheckWritable(r.Target, g.Quorate()),
		g.checkDigest(r.Target, r.TargetDigest)); err != nil {
		return disks.Reassignment{}, fmt.Errorf("%s %s: %w", target.Kind().Noun(), r.Target, err)
	}
	want := disks.ReassignRequest{Disk: r.Disk, Target: r.Target, TargetDisk: cmp.Or(r.TargetDisk, r.Disk)}
	plan, err := g.Disks.PlanReassign(ctx, id, want)
	plan.Reserved = g.Storages.Reserved
	if err != nil || strings.HasPrefix(want.TargetDisk, "unused") {
		return plan, err
	}
	edit := singleKeyEdit(want.TargetDisk, plan.Value(plan.Volume))
	edit.Reassign = true
	return plan, g.Editor.CheckEdit(ctx, r.Target, edit)
}

// isCloudInit reports whether a key of a guest is its cloud-init drive.
func (g *Service) isCloudInit(id model.VMID, key string) bool {
	f, err := g.Files.Readable(id)
	if err != nil {
		return false
	}
	value, _ := f.Config.Get(key)
	d, err := pveconf.ParseDisk(key, value)
	return err == nil && d.CloudInit()
}

// moveCloudInit moves a cloud-init drive to another storage. Its content is generated, so the drive is created again.
func (g *Service) moveCloudInit(ctx context.Context, id model.VMID, r api.MoveDiskRequest) (string, error) {
	f, err := g.Files.Readable(id)
	if err != nil {
		return "", err
	}
	value, _ := f.Config.Get(r.Disk)
	d, err := pveconf.ParseDisk(r.Disk, value)
	if err != nil {
		return "", err
	}
	if r.Storage == "" || strings.HasPrefix(d.Volume, r.Storage+":") {
		return "", model.Invalidf("storage", "the cloud-init drive %s can only be moved to another storage", r.Disk)
	}
	props := d.Props.Without("size", "format").Set("file", r.Storage+":cloudinit")
	if r.Format != "" {
		props = props.Set("format", r.Format)
	}
	edit := singleKeyEdit(r.Disk, props.Print(pveconf.DiskFormat()))
	edit.Digest = r.Digest
	check := func() error { return g.Editor.CheckEdit(ctx, id, edit) }
	if r.Check {
		return "", check()
	}
	return g.checkAndStart(ctx, "qmmove", id, "move of "+r.Disk, check, func(ctx context.Context, t *task.Task) error {
		if err := g.Editor.EditLocked(ctx, id, edit, t.Logf); err != nil {
			return err
		}
		conf, err := g.Disks.Files.Read(ctx, id)
		if err != nil {
			return err
		}
		if now, _ := conf.Get(r.Disk); now == value {
			t.Logf("NOTE: %s moves when the guest is next started", r.Disk)
		}
		return nil
	})
}

// dryRunFiles applies edits to a copy of a configuration, which it discards.
type dryRunFiles struct{ disks.Files }

func (f dryRunFiles) Edit(ctx context.Context, id model.VMID, _ string, change func(*pveconf.Guest) error) error {
	conf, err := f.Read(ctx, id)
	if err != nil {
		return err
	}
	return change(conf)
}
