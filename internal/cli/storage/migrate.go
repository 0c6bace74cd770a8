package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

func storageMigrate(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "migrate FROM TO", Short: "Move all guest disks to another storage without stopping the guests",
		Args: command.Args("FROM", "TO"),
		Long: `Disks are moved one at a time, as with 'sauh vm disk move --delete'. Nothing is moved if TO lacks
the free space for all of them, or cannot hold disks on a node that needs it.
The volumes of a container move only while it is stopped.

Disks that were not moved are listed at the end with the reason, and the exit status is then 1.
Run the command again to move the remaining disks.`,
		Example: "  sauh storage migrate nas fast --dry-run\n  sauh storage migrate nas fast",
	}
	dry := cmd.Flags().Bool("dry-run", false, "show which disks would be moved, without moving them")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if args[0] == args[1] {
			return command.UsageError(cmd, "source and target are both %s: specify a different target storage", args[0])
		}
		l := &evacuation{env: env, c: c, from: args[0], to: args[1]}
		if !*dry {
			if err := l.awaitRunningMoves(ctx); err != nil {
				return err
			}
		}
		disks, err := l.find(ctx)
		if err == nil {
			err = l.checkTarget(ctx, disks)
		}
		if err != nil {
			return err
		}
		if *dry {
			return l.show(disks)
		}
		return l.run(ctx, disks)
	})
	return cmd
}

// evacuation is one run of `sauh storage migrate`. It keeps no state: the remaining work is read from the guests'
// configurations.
type evacuation struct {
	env      *command.Env
	c        *client.Client
	from, to string
}

// sourceDisk is a guest's volume on the source storage.
type sourceDisk struct {
	guest             model.VMID
	kind              model.GuestKind
	node, key, volume string
	obstacle          string // why it cannot be moved; "" if no obstacle is known
}

func (d sourceDisk) String() string { return fmt.Sprintf("%s of guest %d", d.key, d.guest) }

// awaitRunningMoves waits for disk moves that an earlier run started, because their guests are locked.
func (l *evacuation) awaitRunningMoves(ctx context.Context) error {
	tasks, err := l.env.ListTasks(ctx, l.c, "")
	if err != nil {
		return err
	}
	for _, t := range tasks {
		if t.Type != "qmmove" && t.Type != "move_volume" || t.End != 0 {
			continue
		}
		l.env.Say("waiting for a running disk move of guest %s", t.ID)
		if err := l.env.WaitTask(ctx, l.c, t.UPID, "disk move of guest "+t.ID, nil); ctx.Err() != nil {
			return err
		}
	}
	return nil
}

// find lists the guests' volumes on the source storage, and asks their nodes whether each can be moved.
func (l *evacuation) find(ctx context.Context) ([]sourceDisk, error) {
	guests, err := l.c.Guests(ctx)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(guests, func(a, b model.Guest) int { return cmp.Compare(a.VMID, b.VMID) })
	var out, bases []sourceDisk
	for _, g := range guests {
		conf, err := l.c.For(g.Kind()).StoredConfig(ctx, g.Node, g.VMID)
		if errors.Is(err, model.ErrNotFound) {
			continue // it was destroyed meanwhile
		}
		if err != nil {
			return nil, err
		}
		for _, key := range sortedNames(conf.Values) {
			volume, medium := volumeOf(key, conf.Values[key])
			if name, _, ok := strings.Cut(volume, ":"); !ok || name != l.from {
				continue
			}
			d := sourceDisk{guest: g.VMID, kind: g.Kind(), node: g.Node, key: key, volume: volume}
			d.obstacle = l.obstacle(ctx, d, medium)
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			if storage.IsBase(volume) {
				bases = append(bases, d)
			} else {
				out = append(out, d)
			}
		}
	}
	return append(out, bases...), nil // a base volume can be deleted only after its linked clones have moved
}

func sortedNames(values map[string]string) []string {
	var names []string
	for name := range values {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// volumeOf returns the volume in a guest option, or "", and whether it is a CD medium.
func volumeOf(key, value string) (volume string, medium bool) {
	family, _, _ := pveconf.SplitIndex(key)
	if key == "rootfs" || family == "mp" {
		d, _ := pveconf.ParseDisk(key, value) // an invalid value names no volume
		return d.Volume, false
	}
	if !slices.Contains([]string{"virtio", "scsi", "sata", "ide", "efidisk", "tpmstate", "unused"}, family) {
		return "", false
	}
	volume, options, _ := strings.Cut(strings.TrimPrefix(value, "file="), ",")
	return volume, slices.Contains(strings.Split(options, ","), "media=cdrom")
}

// obstacle returns why a disk cannot be moved, or "" if no reason is known.
func (l *evacuation) obstacle(ctx context.Context, d sourceDisk, medium bool) string {
	switch {
	case strings.HasPrefix(d.key, "unused"):
		return fmt.Sprintf("unused disk; attach it, or delete it with '%s set %d --delete %s'",
			d.kind.Command(), d.guest, d.key)
	case pveconf.IsCloudInit(d.volume):
		return fmt.Sprintf("cloud-init drive; recreate it with 'sauh vm set %d --set %s=%s:cloudinit'",
			d.guest, d.key, l.to)
	case medium:
		return fmt.Sprintf("ISO image; eject it with 'sauh vm set %d --set %s=none,media=cdrom'", d.guest, d.key)
	}
	r := l.request(d)
	r.Check = true
	if _, err := l.c.For(d.kind).MoveDisk(ctx, d.node, d.guest, r); err != nil {
		return err.Error()
	}
	return ""
}

func (l *evacuation) request(d sourceDisk) api.MoveDiskRequest {
	return api.MoveDiskRequest{Disk: d.key, Storage: l.to, Delete: true}
}

// checkTarget fails if the target storage cannot take the disks, because it is unavailable on their nodes or lacks
// space.
func (l *evacuation) checkTarget(ctx context.Context, disks []sourceDisk) error {
	movable := slices.DeleteFunc(slices.Clone(disks), func(d sourceDisk) bool { return d.obstacle != "" })
	nodes := []string{}
	for _, d := range movable {
		if !slices.Contains(nodes, d.node) {
			nodes = append(nodes, d.node)
		}
	}
	if len(nodes) == 0 {
		nodes = []string{client.LocalNode} // with no disk to move, still check that both storages exist
	}
	all := int64(0) // the total for a shared storage
	for _, node := range nodes {
		list, err := l.c.Storages(ctx, node)
		if err != nil {
			return err
		}
		if _, err := storageIn(list, l.from); err != nil {
			return err
		}
		to, err := storageIn(list, l.to)
		missing := missingContent(to, disks)
		switch {
		case err != nil:
			return err
		case missing != nil:
			return fmt.Errorf("storage %s does not allow disk images (content: %s); choose another storage, "+
				"or run 'sauh storage set %s --content %s'",
				l.to, cmp.Or(to.Content, "none"), l.to, strings.Trim(to.Content+","+strings.Join(missing, ","), ","))
		case len(movable) == 0:
			return nil
		case !to.Active:
			return fmt.Errorf("nothing was moved because node %s cannot use storage %s: %s", node, l.to, to.Reason)
		}
		need, err := l.spaceNeeded(ctx, node, to, movable)
		if err != nil {
			return err
		}
		if all += need; to.Shared {
			need = all
		}
		if need > to.Available {
			return fmt.Errorf("storage %s has %s free, but the disks on %s need %s; nothing was moved: "+
				"free up space, or move individual disks with 'sauh vm disk move'",
				l.to, units.FormatBytes(to.Available), l.from, units.FormatBytes(need))
		}
	}
	return nil
}

// missingContent lists the content types that a storage lacks for the disks. Without disks, it must allow those of VMs.
func missingContent(to api.StorageInfo, disks []sourceDisk) (missing []string) {
	allowed := strings.Split(to.Content, ",")
	isContainer := func(d sourceDisk) bool { return d.kind == model.CT }
	isVM := func(d sourceDisk) bool { return !isContainer(d) }
	if (len(disks) == 0 || slices.ContainsFunc(disks, isVM)) && !slices.Contains(allowed, storage.Images) {
		missing = append(missing, storage.Images)
	}
	if slices.ContainsFunc(disks, isContainer) && !slices.Contains(allowed, storage.RootDir) {
		missing = append(missing, storage.RootDir)
	}
	return missing
}

// spaceNeeded returns the space that a node's disks need on the target: their used size, or their full size with thick
// provisioning.
func (l *evacuation) spaceNeeded(
	ctx context.Context, node string, to api.StorageInfo, disks []sourceDisk,
) (int64, error) {
	volumes, err := l.c.Content(ctx, node, l.from)
	if err != nil {
		return 0, err
	}
	thick := pveconf.StorageTypeOf(to.Type).Reserves(to.Keys)
	sum := int64(0)
	for _, v := range volumes {
		if !slices.ContainsFunc(disks, func(d sourceDisk) bool { return d.node == node && d.volume == v.ID }) {
			continue
		}
		if thick || v.Used == 0 { // some storages do not report a volume's used size
			sum += v.Size
		} else {
			sum += min(v.Used, v.Size)
		}
	}
	return sum, nil
}

func storageIn(list []api.StorageInfo, name string) (api.StorageInfo, error) {
	i := slices.IndexFunc(list, func(s api.StorageInfo) bool { return s.Storage == name })
	if i < 0 {
		return api.StorageInfo{},
			fmt.Errorf("storage '%s' does not exist; run 'sauh storage list' to list the storages", name)
	}
	return list[i], nil
}

// show prints the plan of a dry run.
func (l *evacuation) show(disks []sourceDisk) error {
	rows := [][]string{{"GUEST", "NODE", "DISK", "VOLUME", "MOVABLE"}}
	for _, d := range disks {
		rows = append(rows, []string{d.guest.String(), d.node, d.key, d.volume, cmp.Or(d.obstacle, "yes")})
	}
	output.Table(l.env.Stdout, rows...)
	return nil
}

// run moves the disks one at a time, and finally lists those that were not moved.
func (l *evacuation) run(ctx context.Context, disks []sourceDisk) error {
	for i := range disks {
		d := &disks[i]
		if d.obstacle != "" {
			continue
		}
		err := l.move(ctx, *d)
		if ctx.Err() != nil {
			return fmt.Errorf("%w; run the command again to move the remaining disks", err)
		}
		if err != nil {
			d.obstacle = err.Error()
			continue
		}
		l.env.Say("%s moved to %s (%d of %d)", d, l.to, i+1, len(disks))
	}
	l.reportObsoleteJobs(ctx)
	remaining := slices.DeleteFunc(slices.Clone(disks), func(d sourceDisk) bool { return d.obstacle == "" })
	if len(remaining) == 0 {
		l.env.Say("no guest disks remain on %s; you can remove it with 'sauh storage remove %s'", l.from, l.from)
		return nil
	}
	for _, d := range remaining {
		l.env.Say("%s was not moved (%s): %s", d, d.volume, d.obstacle)
	}
	return fmt.Errorf("%d of %d disks remain on storage %s; resolve the listed problems and run the command again",
		len(remaining), len(disks), l.from)
}

// reportObsoleteJobs lists the replication jobs that have nothing to replicate now that the disks are shared. It prints
// nothing for a user who may not list jobs.
func (l *evacuation) reportObsoleteJobs(ctx context.Context) {
	all, _ := l.c.Replications(ctx) // the disks were moved regardless
	for _, r := range all {
		if r.Obsolete {
			l.env.Say("replication job %s has no disks left to replicate; delete it with 'sauh replication remove %s'",
				r.ID, r.ID)
		}
	}
}

// move moves a disk, unless it was moved in the meantime. The guest may be on another node by now.
func (l *evacuation) move(ctx context.Context, d sourceDisk) error {
	g, err := l.c.Guest(ctx, d.guest)
	if errors.Is(err, model.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	conf, err := l.c.For(g.Kind()).StoredConfig(ctx, g.Node, g.VMID)
	if err != nil {
		return err
	}
	if now, _ := volumeOf(d.key, conf.Values[d.key]); now != d.volume {
		return nil
	}
	upid, err := l.c.For(g.Kind()).MoveDisk(ctx, g.Node, g.VMID, l.request(d))
	if err != nil {
		return err
	}
	return l.env.WaitTask(ctx, l.c, upid, "move of "+d.String(), nil)
}
