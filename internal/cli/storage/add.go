package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"sauh.dev/sauh/internal/api/client"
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

func (m *Main) storageAdd() *cobra.Command {
	var types []*cobra.Command
	for _, t := range storageTypes() {
		types = append(types, m.storageAddType(t))
	}
	add := group("add", "Configure a storage for all nodes", "  sauh storage add dir nas --path /mnt/nas --shared", types...)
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
		return usageError(cmd, "there is no storage type '%s', but %s: anything else that every node mounts under the same path is added with "+
			"'sauh storage add dir NAME --path PATH --shared'", args[0], strings.Join(names, ", "))
	}
	return add
}

func (m *Main) storageAddType(t storageType) *cobra.Command {
	cmd := &cobra.Command{Use: t.name + " NAME", Short: t.short, Long: t.long, Example: "  " + t.example, Args: takes("NAME")}
	flags := slices.Concat(t.flags, commonFlags())
	for _, f := range flags {
		f.line(cmd.Flags())
	}
	content := cmd.Flags().String("content", "images", "what it may hold: images (disks), and in directories iso, import, snippets, separated by commas")
	cmd.RunE = m.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		params := map[string]string{"type": t.name, "content": *content}
		for _, f := range flags {
			given := cmd.Flags().Lookup(f.name)
			switch {
			case given.Value.String() == "" && f.need:
				return usageError(cmd, "%s needs --%s", cmd.CommandPath(), f.name)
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
		m.say("storage %s added", args[0])
		return nil
	})
	return cmd
}

func (m *Main) storageSet() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a storage for all nodes", Args: takes("NAME"),
		Long: "What concerns new volumes alone can be changed at any time, the rest while no guest has a disk there. Which directory, export or volume group it is\n" +
			"stays: for another one add another storage.",
		Example: "  sauh storage set nas --content images,iso\n  sauh storage set nas --disable\n  sauh storage set nas --delete nodes",
	}
	set := entryFlags(cmd.Flags(),
		setting{flag: "content", key: "content", help: "what it may hold: images (disks), and in directories iso, import, snippets, separated by commas"},
		setting{flag: "nodes", key: "nodes", help: "the nodes that have it, separated by commas"},
		setting{flag: "disable", key: "disable", help: "have no node use it, until --disable=false", yesNo: true},
		setting{flag: "late-writes", key: "late-writes", help: "yes or no: whether writes of a node that was cut off may still arrive"},
		setting{flag: "shared", key: "shared", help: "dir: every node sees the same directory", yesNo: true},
		setting{flag: "mountpoint", key: "is_mountpoint", help: "dir: yes, or a path: use the directory only while something is mounted there"},
		setting{flag: "server", key: "server", help: "nfs: the server's name or address"},
		setting{flag: "options", key: "options", help: "nfs: how it is mounted, as mount -o takes it"},
		setting{flag: "client", key: "client", help: "nfs: kernel, or qemu for nodes that cannot mount it"},
		setting{flag: "pool", key: "pool", help: "zfspool and rbd: the pool"},
		setting{flag: "blocksize", key: "blocksize", help: "zfspool: of new volumes, such as 16k"},
		setting{flag: "sparse", key: "sparse", help: "zfspool: new volumes take room when they are written to", yesNo: true},
		setting{flag: "saferemove", key: "saferemove", help: "lvm: overwrite volumes that are deleted", yesNo: true},
		setting{flag: "namespace", key: "namespace", help: "rbd: the namespace in the pool"},
		setting{flag: "monhost", key: "monhost", help: "rbd: the monitors' addresses"},
		setting{flag: "username", key: "username", help: "rbd: the name of the key, or sauh.nodes for a key of each node's own"},
	).changeable(cmd.Flags())
	cmd.RunE = m.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		e, err := set.edit(cmd)
		if err != nil {
			return err
		}
		if err := c.SetStorage(ctx, args[0], e); err != nil {
			return err
		}
		m.say("storage %s changed", args[0])
		return nil
	})
	return cmd
}

// storageAddLine is the command that adds a storage as another cluster has it.
func storageAddLine(s pveconf.Section) string {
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
				words = append(words, "--"+f.name, quoted(value))
			}
		}
	}
	return strings.Join(words, " ")
}

// quoted is a word as a shell reads it.
func quoted(word string) string {
	if strings.ContainsAny(word, " ;&|<>()$`\\\"'*?#~=%") {
		return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	return word
}
