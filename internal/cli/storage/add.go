package storage

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/pveconf"
)

// storageType is a type of storage.cfg and the flags by which one is described.
type storageType struct {
	name, short, long, example string
	flags                      []storageFlag
}

// storageFlag is one key of a storage's section.
type storageFlag struct {
	name string // the flag's; the key's unless key says otherwise
	key  string
	help string
	need bool
	set  bool // it is there or not, and has no value
}

// line adds the flag to a command.
func (f storageFlag) line(flags *pflag.FlagSet) {
	help := f.help
	if f.need {
		help += " (needed)"
	}
	if f.set {
		flags.Bool(f.name, false, help)
		return
	}
	flags.String(f.name, "", help)
}

func storageTypes() []storageType {
	return []storageType{
		{
			"dir", "A directory of image files",
			"A shared directory is one that every node sees under the same path. With --late-writes yes (the default of a\n" +
				"shared one) a node that is cut off is reset, because what its kernel was told to write may still arrive.",
			"sauh storage add dir nas --path /mnt/nas --shared --late-writes no",
			[]storageFlag{
				{name: "path", help: "the directory", need: true},
				{name: "shared", help: "every node sees the same directory", set: true},
				{name: "mountpoint", key: "is_mountpoint", help: "yes, or a path: use the directory only while something is mounted there"},
			},
		},
		{
			"nfs", "Image files on an NFS server, which every node mounts by itself",
			"Guests stand still while the server is away and go on when it is back. A node that is cut off is reset, because\n" +
				"what its kernel was told to write may still arrive. Where a node's kernel cannot mount it, QEMU opens the images\n" +
				"by itself, if the server offers NFS 3.",
			"sauh storage add nfs nas --server 10.0.0.9 --export /srv/vms",
			[]storageFlag{
				{name: "server", help: "the server's name or address", need: true},
				{name: "export", help: "the path that it exports", need: true},
				{name: "path", help: "where the nodes mount it (default: /mnt/pve/NAME)"},
				{name: "options", help: "how it is mounted, as mount -o takes it"},
				{name: "client", help: "kernel, or qemu for nodes that cannot mount it (default: what each node can)"},
			},
		},
		{
			"zfspool", "A pool of ZFS on each node, or a dataset in it",
			"Each node has volumes of its own there, in the pool of that name.",
			"sauh storage add zfspool tank --pool tank/vms --sparse",
			[]storageFlag{
				{name: "pool", help: "the pool or the dataset, such as tank/vms", need: true},
				{name: "blocksize", help: "of new volumes, such as 16k (default: ZFS's own)"},
				{name: "sparse", help: "new volumes take room when they are written to", set: true},
			},
		},
		{
			"lvm", "A volume group of LVM on each node",
			"Each node has volumes of its own there, in the volume group of that name. They have all their space from the beginning and no snapshots;\n" +
				"a new one begins with what lay there before. A volume group that several nodes see is refused: without a lock they would destroy it.",
			"sauh storage add lvm vms --vgname vms --saferemove",
			[]storageFlag{
				{name: "vgname", help: "the volume group, as vgs prints it", need: true},
				{name: "saferemove", help: "overwrite volumes that are deleted, so that no other guest reads what they had", set: true},
			},
		},
		{
			"lvmthin", "A thin pool of LVM on each node",
			"Each node has volumes of its own there. They take room as they are written, and have snapshots and clones.",
			"sauh storage add lvmthin local-lvm --vgname pve --thinpool data",
			[]storageFlag{
				{name: "vgname", help: "the volume group, as vgs prints it", need: true},
				{name: "thinpool", help: "the thin pool in it, as lvs prints it", need: true},
			},
		},
		{
			"rbd", "Block devices of a Ceph cluster",
			"The nodes need Ceph's programs (package ceph-common), its configuration and a key.",
			"sauh storage add rbd fast --pool vms",
			[]storageFlag{
				{name: "pool", help: "the pool (default: rbd)"},
				{name: "namespace", help: "the namespace in the pool"},
				{name: "monhost", help: "the monitors' addresses, if /etc/ceph/ceph.conf does not name them"},
				{name: "username", help: "the name of the key (default: admin), or sauh.nodes for a key of each node's own, on the cluster's own Ceph"},
			},
		},
	}
}

// commonFlags are those of every type.
func commonFlags() []storageFlag {
	return []storageFlag{
		{name: "nodes", help: "the nodes that have it, separated by commas (default: all)"},
		{name: "late-writes", help: "yes or no: whether writes of a node that was cut off may still arrive"},
	}
}

func storageAdd(env *command.Env) *cobra.Command {
	var types []*cobra.Command
	for _, t := range storageTypes() {
		types = append(types, storageAddType(env, t))
	}
	add := command.Group("add", "Configure a storage for all nodes", "  sauh storage add dir nas --path /mnt/nas --shared", types...)
	// The flags of a type that is not there must not hide that it is not.
	add.FParseErrWhitelist.UnknownFlags = true
	add.Args = cobra.ArbitraryArgs
	add.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return cmd.Help()
		}
		var names []string
		for _, t := range storageTypes() {
			names = append(names, t.name)
		}
		return command.UsageError(cmd, "there is no storage type '%s', but %s: anything else that every node mounts under the same path is added with "+
			"'sauh storage add dir NAME --path PATH --shared'", args[0], strings.Join(names, ", "))
	}
	return add
}

func storageAddType(env *command.Env, t storageType) *cobra.Command {
	cmd := &cobra.Command{Use: t.name + " NAME", Short: t.short, Long: t.long, Example: "  " + t.example, Args: command.Args("NAME")}
	flags := slices.Concat(t.flags, commonFlags())
	for _, f := range flags {
		f.line(cmd.Flags())
	}
	content := cmd.Flags().String("content", "images", "what it may hold: images (disks), and in directories iso, import, snippets, separated by commas")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		params := map[string]string{"type": t.name, "content": *content}
		for _, f := range flags {
			given := cmd.Flags().Lookup(f.name)
			switch {
			case given.Value.String() == "" && f.need:
				return command.UsageError(cmd, "%s needs --%s", cmd.CommandPath(), f.name)
			case !given.Changed:
			case f.set:
				if given.Value.String() == "true" {
					params[f.name] = "1"
				}
			default:
				params[cmp.Or(f.key, f.name)] = given.Value.String()
			}
		}
		if err := c.AddStorage(ctx, args[0], params); err != nil {
			return err
		}
		env.Say("storage %s added", args[0])
		return nil
	})
	return cmd
}

func storageSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a storage for all nodes", Args: command.Args("NAME"),
		Long: "What concerns new volumes alone can be changed at any time, the rest while no guest has a disk there. Which directory, export or volume group it is\n" +
			"stays: for another one add another storage.",
		Example: "  sauh storage set nas --content images,iso\n  sauh storage set nas --disable\n  sauh storage set nas --delete nodes",
	}
	set := command.SettingFlags(cmd.Flags(),
		command.Setting{Flag: "content", Key: "content", Help: "what it may hold: images (disks), and in directories iso, import, snippets, separated by commas"},
		command.Setting{Flag: "nodes", Key: "nodes", Help: "the nodes that have it, separated by commas"},
		command.Setting{Flag: "disable", Key: "disable", Help: "have no node use it, until --disable=false", Bool: true},
		command.Setting{Flag: "late-writes", Key: "late-writes", Help: "yes or no: whether writes of a node that was cut off may still arrive"},
		command.Setting{Flag: "shared", Key: "shared", Help: "dir: every node sees the same directory", Bool: true},
		command.Setting{Flag: "mountpoint", Key: "is_mountpoint", Help: "dir: yes, or a path: use the directory only while something is mounted there"},
		command.Setting{Flag: "server", Key: "server", Help: "nfs: the server's name or address"},
		command.Setting{Flag: "options", Key: "options", Help: "nfs: how it is mounted, as mount -o takes it"},
		command.Setting{Flag: "client", Key: "client", Help: "nfs: kernel, or qemu for nodes that cannot mount it"},
		command.Setting{Flag: "pool", Key: "pool", Help: "zfspool and rbd: the pool"},
		command.Setting{Flag: "blocksize", Key: "blocksize", Help: "zfspool: of new volumes, such as 16k"},
		command.Setting{Flag: "sparse", Key: "sparse", Help: "zfspool: new volumes take room when they are written to", Bool: true},
		command.Setting{Flag: "saferemove", Key: "saferemove", Help: "lvm: overwrite volumes that are deleted", Bool: true},
		command.Setting{Flag: "namespace", Key: "namespace", Help: "rbd: the namespace in the pool"},
		command.Setting{Flag: "monhost", Key: "monhost", Help: "rbd: the monitors' addresses"},
		command.Setting{Flag: "username", Key: "username", Help: "rbd: the name of the key, or sauh.nodes for a key of each node's own"},
	).WithEditFlags(cmd.Flags())
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		e, err := set.Edit(cmd)
		if err != nil {
			return err
		}
		if err := c.SetStorage(ctx, args[0], e); err != nil {
			return err
		}
		env.Say("storage %s changed", args[0])
		return nil
	})
	return cmd
}

// AddCommandLine returns the `sauh storage add` command that creates the storage described by a section of storage.cfg.
func AddCommandLine(s pveconf.Section) string {
	words := []string{"sauh storage add", s.Type, s.ID}
	for _, t := range storageTypes() {
		if t.name != s.Type {
			continue
		}
		for _, f := range t.flags {
			switch value, ok := s.Get(cmp.Or(f.key, f.name)); {
			case ok && f.set:
				words = append(words, "--"+f.name)
			case ok:
				words = append(words, "--"+f.name, output.ShellQuote(value))
			}
		}
	}
	return strings.Join(words, " ")
}
