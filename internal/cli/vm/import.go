package vm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/cli/storage"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/pveimport"
)

// importCommand is `sauh import`, which imports guests from another system.
func importCommand(env *command.Env) *cobra.Command {
	return command.Group("import", "Import guests from another platform", "  sauh import pve /root/etc-pve",
		importPVE(env))
}

// pveImport is one run of `sauh import pve`.
type pveImport struct {
	env     *command.Env
	c       *client.Client
	node    string
	tree    *pveTree
	mapping pveimport.Mapping

	withSettings bool
}

func importPVE(env *command.Env) *cobra.Command {
	im := pveImport{env: env}
	cmd := &cobra.Command{
		Use: "pve DIR [VMID...]", Short: "Import guests from Proxmox VE configuration files",
		Long: `DIR is a full or partial copy of /etc/pve. For each VM and container, or each VMID given, the
command reports whether it would start with the same hardware and data, what it would lose, and
what blocks the import. Nothing is changed without --apply. With --apply, the guests are created on
this node with their original IDs. They are not started.

The disks must already be available. Either add the same storage under the same name, or copy the
disks to another storage and map it with --storage OLD=NEW. Stop the guests in Proxmox VE first.`,
		Example: "  scp -r root@pve1:/etc/pve /root/etc-pve\n  sauh import pve /root/etc-pve\n" +
			"  sauh import pve /root/etc-pve --storage local-lvm=nas --apply 100 101",
	}
	flags := cmd.Flags()
	apply := flags.Bool("apply", false, "import the guests")
	flags.BoolVar(&im.withSettings, "with-settings", false,
		"also import each guest's pool, firewall rules, replication jobs and HA resource")
	flags.StringToStringVar(&im.mapping.Storages, "storage", nil,
		"map a Proxmox VE storage to the storage that now holds its disks, as OLD=NEW")
	volumes := flags.StringArray("volume", nil,
		"map one volume or path, as OLD=NEW; OLD=none leaves it out (repeatable)")
	flags.StringVar(&im.node, "node", client.LocalNode, "target node")
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return command.UsageError(cmd, "%s needs DIR", cmd.CommandPath())
		}
		return nil
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		im.c = c
		if im.tree, err = readPVE(args[0]); err != nil {
			return err
		}
		guests, err := im.tree.choose(args[1:])
		if err != nil {
			return err
		}
		if err := im.readMappings(*volumes); err != nil {
			return command.UsageError(cmd, "%v", err)
		}
		blocked, err := im.report(ctx, guests)
		switch {
		case err != nil:
			return err
		case !*apply:
			env.Say("\nnothing was changed: %d of %d guests can be imported; use --apply to import them",
				len(guests)-blocked, len(guests))
			return nil
		case blocked > 0:
			return command.UsageError(cmd, "nothing was changed because %d of %d guests cannot be imported: specify "+
				"the IDs of the guests to import", blocked, len(guests))
		}
		return im.apply(ctx, guests)
	})
	return cmd
}

func (im *pveImport) apply(ctx context.Context, guests []*pveimport.Guest) error {
	failed := 0
	for _, g := range guests {
		if err := im.c.ImportGuest(ctx, im.node, g.ID, g.File); err != nil {
			return err
		}
		im.env.Say("guest %d imported", g.ID)
		failed += im.restoreSettings(ctx, g)
	}
	if failed > 0 {
		return fmt.Errorf("the guests were imported, but without %s; see the warnings",
			output.Plural(failed, "setting"))
	}
	return nil
}

// usedStorages returns the storages that the guests refer to, and their volumes.
func (im *pveImport) usedStorages() (storages, volumes map[string]bool) {
	storages, volumes = map[string]bool{}, map[string]bool{}
	for _, g := range im.tree.guests {
		for _, r := range pveimport.References(g.File) {
			name, _, _ := strings.Cut(r.Volume, ":")
			storages[name], volumes[r.Volume] = true, true
		}
	}
	return storages, volumes
}

// readMappings checks --storage and --volume, so that a misspelled name does not go unnoticed.
func (im *pveImport) readMappings(pairs []string) error {
	storages, volumes := im.usedStorages()
	for _, old := range slices.Sorted(maps.Keys(im.mapping.Storages)) {
		if err := pveconf.ValidateStorageID(im.mapping.Storages[old]); err != nil {
			return fmt.Errorf("--storage %s: %w", old, err)
		}
		if !storages[old] {
			im.tree.warnings = append(im.tree.warnings, "--storage "+old+" has no effect: no guest uses that storage")
		}
	}
	im.mapping.Volumes = map[string]string{}
	for _, pair := range pairs {
		old, to, _ := strings.Cut(pair, "=")
		switch {
		case !volumes[old]:
			return fmt.Errorf("--volume: no guest uses %q; give the volume as the configuration has it", old)
		case to != pveimport.None && (!strings.ContainsAny(to, ":/") || strings.ContainsAny(to, ",\n")):
			return fmt.Errorf("--volume %s: use OLD=STORAGE:VOLUME, OLD=/PATH or OLD=none", old)
		}
		im.mapping.Volumes[old] = to
	}
	return nil
}

// listTargets lists the volumes of the node's storages that the guests would use.
func (im *pveImport) listTargets(ctx context.Context) error {
	list, err := im.c.Storages(ctx, im.node)
	if err != nil {
		return err
	}
	used, _ := im.usedStorages()
	for _, name := range im.mapping.Storages {
		used[name] = true
	}
	im.mapping.Targets = map[string]pveimport.Target{}
	for _, s := range list {
		target := pveimport.Target{Block: pveconf.StorageTypeOf(s.Type).Block()}
		if used[s.Storage] && s.Active {
			volumes, err := im.c.Content(ctx, im.node, s.Storage)
			if err != nil {
				return fmt.Errorf("list the volumes of storage %s: %w", s.Storage, err)
			}
			for _, v := range volumes {
				target.Volumes = append(target.Volumes, v.ID)
			}
		}
		im.mapping.Targets[s.Storage] = target
	}
	return nil
}

// report prints for each guest whether it can be imported and what it would lose, and counts those that cannot be
// imported.
func (im *pveImport) report(ctx context.Context, guests []*pveimport.Guest) (blocked int, err error) {
	if err := im.listTargets(ctx); err != nil {
		return 0, err
	}
	for _, warning := range im.tree.warnings {
		im.env.Warn("WARN: " + warning)
	}
	im.mapping.Apply(im.tree.guests)
	for _, g := range guests {
		if err := im.check(ctx, g); err != nil {
			return 0, err
		}
		if im.print(g); len(g.Problems) > 0 {
			blocked++
		}
	}
	return blocked, nil
}

// check has the target node validate the guest, and adds the problems, the losses (settings that the import would drop)
// and the notes to g.
func (im *pveImport) check(ctx context.Context, g *pveimport.Guest) error {
	im.tree.cluster.Annotate(g)
	if err := im.keepSettings(ctx, g); err != nil {
		return err
	}
	if strings.TrimSpace(string(g.File)) == "" && len(g.Problems) > 0 {
		return nil
	}
	check, err := im.c.CheckImport(ctx, im.node, g.ID, g.File)
	if errors.Is(err, model.ErrInvalid) {
		check.Problems = []string{err.Error()}
	} else if err != nil {
		return fmt.Errorf("check guest %d: %w", g.ID, err)
	}
	collides := len(g.Problems) > 0
	for _, problem := range check.Problems {
		// skip the node's report of the same volume collision
		if !collides || !strings.Contains(problem, "is also attached as") {
			g.Problems = append(g.Problems, problem+im.remedy(g, problem))
		}
	}
	g.Losses, g.Notes = append(check.Losses, g.Losses...), append(g.Notes, check.Notes...)
	return nil
}

var guestName = regexp.MustCompile(`(?m)^(?:host)?name:( \S+)$|^\[`)

func (im *pveImport) print(g *pveimport.Guest) {
	title := g.ID.String()
	if m := guestName.FindSubmatch(g.File); m != nil {
		title += string(m[1])
	}
	verdict, without := "can be imported", ""
	switch {
	case len(g.Problems) > 0:
		verdict, without = "cannot be imported", "also without: "
	case len(g.Losses) > 0:
		verdict = "can be imported without:"
	}
	im.env.Say("%s: %s", output.OneLine(title), verdict)
	for _, problem := range g.Problems {
		im.env.Say("    %s", output.OneLine(problem))
	}
	for _, l := range g.Losses {
		im.env.Say("    %s%s (%s)", without, output.OneLine(l.What), output.OneLine(l.Why))
	}
	for _, note := range g.Notes {
		im.env.Say("    note: %s", output.OneLine(note))
	}
}

var absentStorage = regexp.MustCompile(`storage '([^']+)' does not exist$`)

// remedy says what to do about a missing storage or volume, depending on its type in the Proxmox VE cluster.
func (im *pveImport) remedy(g *pveimport.Guest, problem string) string {
	for _, move := range g.Moves {
		absent := strings.Contains(problem, " does not exist") || strings.Contains(problem, "'rootdir'")
		if strings.HasPrefix(problem, move.Place()+": ") && absent && pveconf.IsSubvolume(move.Volume) {
			return im.subvolumeRemedy(g, move)
		}
	}
	if m := absentStorage.FindStringSubmatch(problem); m != nil {
		return storageRemedy(m[1], im.tree.cluster.Sections("storage.cfg"))
	}
	for _, move := range g.Moves {
		if !strings.HasPrefix(problem, move.Place()+": ") || !strings.Contains(problem, move.To+" does not exist") {
			continue
		}
		leaveOut := "--volume " + output.ShellQuote(move.Volume+"="+pveimport.None)
		_, byHand := im.mapping.Volumes[move.Volume]
		if to := im.mapping.CopyName(g.ID, move); move.Kind == pveimport.Disk && move.To != move.Volume && !byHand {
			return fmt.Sprintf("; copy %s to %s", move.Volume, to)
		}
		if strings.HasPrefix(move.To, "/") {
			return "; map it to another path with --volume, or leave it out with " + leaveOut
		}
		return "; copy it there, or leave it out with " + leaveOut
	}
	return ""
}

// subvolumeRemedy says how to bring a container's directory tree to a ZFS storage, or to turn it into an image.
func (im *pveImport) subvolumeRemedy(g *pveimport.Guest, move pveimport.Move) string {
	text := "; " + move.Volume + " is a subvolume: put its dataset on a ZFS storage that allows rootdir, or "
	from, _, _ := strings.Cut(move.Volume, ":")
	to, name, _ := strings.Cut(im.mapping.CopyName(g.ID, move), ":")
	if target, exists := im.mapping.Targets[to]; !exists || target.Block {
		return text + "map its storage to a directory or NFS storage with --storage " + from +
			"=NEW, and run the import again for the command that creates the image"
	}
	return fmt.Sprintf("%sin Proxmox VE, run `d=$(pvesm path %s) && mke2fs -t ext4 -d \"$d\" "+
		"-E root_owner=$(stat -c %%u:%%g \"$d\") part %s && mv -n part "+
		"%s`, and put that file in images/%s on storage %s",
		text, output.ShellQuote(move.Volume), pveimport.SizeOf(g.File, move.Reference), path.Base(name), path.Dir(name),
		to)
}

func storageRemedy(name string, storages []pveconf.Section) string {
	i := slices.IndexFunc(storages, func(s pveconf.Section) bool { return s.ID == name })
	if i < 0 {
		return fmt.Sprintf("; add it with `sauh storage add`, or map it with --storage %s=NEW", name)
	}
	s := storages[i]
	dir, _ := s.Get("path")
	// Sauh does not support shared LVM
	if shared, _ := s.Get("shared"); s.Type == "lvm" && shared != "" && shared != "0" {
		s.Type = "shared lvm"
	}
	switch s.Type {
	case "dir":
		return fmt.Sprintf("; once its files are in place, run `sauh storage add dir %s --path %s`",
			s.ID, output.ShellQuote(dir))
	case "cifs", "cephfs", "glusterfs":
		dir = output.ShellQuote(cmp.Or(dir, "/mnt/pve/"+s.ID))
		return fmt.Sprintf("; mount it at %s on each node, then run `sauh storage add dir %s --path %s --shared`",
			dir, s.ID, dir)
	}
	if pveconf.StorageTypeOf(s.Type).Formats != nil {
		return fmt.Sprintf(": `%s`", storage.AddCommandLine(s))
	}
	return fmt.Sprintf(" (its type was %s); copy its disks to a directory storage and use --storage %s=NEW",
		s.Type, s.ID)
}
