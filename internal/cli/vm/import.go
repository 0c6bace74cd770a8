package vm

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/cli/storage"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// importCommand is `sauh import`: taking over what another system ran.
func importCommand(env *command.Env) *cobra.Command {
	return command.Group("import", "Import guests from another platform", "  sauh import pve /root/etc-pve", importPVE(env))
}

func importPVE(env *command.Env) *cobra.Command {
	var apply bool
	var storages map[string]string
	cmd := &cobra.Command{
		Use: "pve DIR [VMID...]", Short: "Import guests from Proxmox VE configuration files",
		Long: `DIR is a full or partial copy of /etc/pve. For each guest, or each VMID given, the command reports
whether it can be imported, which features it would lose, and what blocks the import. Nothing is
changed without --apply. With --apply, the guests are created on this node with their snapshots and
original IDs. They are not started.

The disks must already be available. Either mount the same storage and add it under the same name,
or copy the disks to a directory storage and map it with --storage OLD=NEW. Stop the guests in
Proxmox VE first.`,
		Example: "  scp -r root@pve1:/etc/pve /root/etc-pve\n  sauh import pve /root/etc-pve\n  sauh import pve /root/etc-pve --storage local-lvm=nas --apply 100 101",
	}
	cmd.Flags().BoolVar(&apply, "apply", false, "import the guests")
	cmd.Flags().StringToStringVar(&storages, "storage", nil, "map a Proxmox VE storage to the storage that now holds its disks, as OLD=NEW")
	node := cmd.Flags().String("node", client.LocalNode, "target node")
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return command.UsageError(cmd, "%s needs DIR", cmd.CommandPath())
		}
		return nil
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		old, err := readPVE(args[0])
		if err == nil {
			err = old.choose(args[1:])
		}
		if err != nil {
			return err
		}
		good, err := judge(ctx, env, c, *node, old, storages)
		if err != nil {
			return err
		}
		switch {
		case !apply:
			env.Say("\nnothing was changed: %d of %d guests can be imported; use --apply to import them", len(good), len(old.guests))
			return nil
		case len(good) < len(old.guests):
			return command.UsageError(cmd, "nothing was changed because %d of %d guests cannot be imported: specify the IDs of the guests to import",
				len(old.guests)-len(good), len(old.guests))
		}
		for _, g := range good {
			if err := c.ImportGuest(ctx, *node, g.id, g.file); err != nil {
				return err
			}
			env.Say("guest %d imported", g.id)
		}
		return nil
	})
	return cmd
}

// pveGuest is a guest's file as Proxmox VE had it.
type pveGuest struct {
	id        model.VMID
	node      string // "" if the directory does not say it
	file      []byte
	container bool
}

// pveFiles is what a copy of /etc/pve says.
type pveFiles struct {
	guests   []pveGuest
	storages []pveconf.Section
	ha       []pveconf.HAResource
	walls    []string // firewall/cluster.fw, and such files of guests
}

// guestPath is where guests' files lie: below nodes/<node>, or without that.
var guestPath = regexp.MustCompile(`(?:^|/)(?:nodes/([^/]+)/)?(qemu-server|lxc)/(\d+)\.conf$`)

// readPVE finds the files below dir. A guest that a link of /etc/pve also leads to counts once.
func readPVE(dir string) (pveFiles, error) {
	var out pveFiles
	root, err := filepath.Abs(dir)
	if err != nil {
		return out, err
	}
	err = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		m := guestPath.FindStringSubmatch(path)
		name, _ := filepath.Rel(root, path)
		if strings.HasPrefix(name, "firewall/") {
			out.walls = append(out.walls, name)
			return nil
		}
		if m == nil && name != "storage.cfg" && name != "ha/resources.cfg" {
			return nil
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		switch {
		case m != nil:
			return out.add(m[1], m[3], m[2] == "lxc", text)
		case name == "storage.cfg":
			f, err := pveconf.ParseSections(text)
			out.storages = f.Sections
			return atFile(path, err)
		}
		out.ha, err = pveconf.ParseHAResources(text)
		return atFile(path, err)
	})
	if err == nil && len(out.guests) == 0 {
		err = fmt.Errorf("no guests found in %s: specify a copy of /etc/pve that contains files such as nodes/pve1/qemu-server/100.conf", dir)
	}
	slices.SortFunc(out.guests, func(a, b pveGuest) int { return int(a.id) - int(b.id) })
	return out, err
}

func atFile(path string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

func (f *pveFiles) add(node, number string, container bool, text []byte) error {
	id, err := model.ParseVMID(number)
	if err != nil {
		return err
	}
	for i, g := range f.guests {
		if g.id == id && bytes.Equal(g.file, text) && (g.node == "" || node == "") { // scp has followed the links of /etc/pve to its own node's directory
			f.guests[i].node = cmp.Or(g.node, node)
			return nil
		}
		if g.id == id {
			return fmt.Errorf("guest %d exists on both %q and %q; remove one of the configuration files", id, g.node, node)
		}
	}
	f.guests = append(f.guests, pveGuest{id, node, text, container})
	return nil
}

// choose leaves the guests that are named; all if none is.
func (f *pveFiles) choose(names []string) error {
	var chosen []pveGuest
	for _, name := range names {
		id, err := model.ParseVMID(name)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(f.guests, func(g pveGuest) bool { return g.id == id })
		if i < 0 {
			return fmt.Errorf("no configuration file found for guest %d", id)
		}
		chosen = append(chosen, f.guests[i])
	}
	if len(names) > 0 {
		f.guests = chosen
	}
	return nil
}

// judge prints what becomes of each guest, and returns those that can be imported.
func judge(ctx context.Context, env *command.Env, c *client.Client, node string, old pveFiles, storages map[string]string) (good []pveGuest, err error) {
	for _, g := range old.guests {
		title, wall := g.id.String(), ""
		if conf, err := pveconf.ParseGuest(g.file); err == nil {
			title = strings.TrimSpace(title + " " + conf.Name())
			if slices.ContainsFunc(conf.Nets(), func(n pveconf.Net) bool { return n.Firewall }) {
				wall = fmt.Sprintf("firewall/%d.fw", g.id)
			}
		}
		if g.container {
			env.Say("%s: cannot be imported\n    containers are not supported", title)
			continue
		}
		g.file = pveconf.MoveVolumes(g.file, storages)
		check, err := c.CheckImport(ctx, node, g.id, g.file)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(old.ha, func(r pveconf.HAResource) bool { return r.Type == "vm" && r.VMID == g.id }) {
			check.Losses = append(check.Losses, pveconf.Loss{What: "high availability", Why: fmt.Sprintf("run `sauh ha add %s` to restore it", g.id.SID())})
		}
		if slices.Contains(old.walls, wall) {
			check.Losses = append(check.Losses, pveconf.Loss{What: "firewall rules", Why: "to restore them, copy " + wall + " to /etc/sauh/cluster/firewall, after cluster.fw"})
		}
		verdict(env, title, check, old.storages)
		if len(check.Problems) == 0 {
			good = append(good, g)
		}
	}
	return good, nil
}

func verdict(env *command.Env, title string, check api.ImportCheck, storages []pveconf.Section) {
	word := "can be imported"
	switch {
	case len(check.Problems) > 0:
		word = "cannot be imported"
	case len(check.Losses) > 0:
		word = "can be imported without:"
	}
	env.Say("%s: %s", title, word)
	for _, p := range check.Problems {
		env.Say("    %s%s", output.OneLine(p), remedy(p, storages))
	}
	if len(check.Problems) > 0 {
		return
	}
	for _, l := range check.Losses {
		env.Say("    %s (%s)", output.OneLine(l.What), l.Why)
	}
}

var absentStorage = regexp.MustCompile(`storage '([^']+)' does not exist$`)

// remedy says what to do about a storage that this cluster does not have, by what it was in the old one.
func remedy(problem string, storages []pveconf.Section) string {
	m := absentStorage.FindStringSubmatch(problem)
	if m == nil {
		return ""
	}
	i := slices.IndexFunc(storages, func(s pveconf.Section) bool { return s.ID == m[1] })
	if i < 0 {
		return ""
	}
	s := storages[i]
	path, _ := s.Get("path")
	if shared, _ := s.Get("shared"); s.Type == "lvm" && shared != "" && shared != "0" { // which this version refuses
		s.Type = "shared lvm"
	}
	switch s.Type {
	case "dir":
		return fmt.Sprintf("; once its files are in place, run `sauh storage add dir %s --path %s`", s.ID, path)
	case "nfs", "zfspool", "lvm", "lvmthin", "rbd":
		return fmt.Sprintf(": `%s`", storage.AddCommandLine(s))
	case "cifs", "cephfs", "glusterfs":
		path = cmp.Or(path, "/mnt/pve/"+s.ID)
		return fmt.Sprintf("; mount it at %s on each node, then run `sauh storage add dir %s --path %s --shared`", path, s.ID, path)
	}
	return fmt.Sprintf(" (its type was %s); copy its disks to a directory storage and use --storage %s=NEW", s.Type, s.ID)
}
