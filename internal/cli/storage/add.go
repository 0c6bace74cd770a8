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

// storageType is the help and the flags of the command that adds a storage of one type.
type storageType struct {
	short, long, example string
	flags                []storageFlag
}

// storageFlag is one key of a storage's section.
type storageFlag struct {
	name     string // also the key, unless key is set
	key      string
	help     string
	required bool
	isBool   bool // a boolean flag without a value
}

// addTo adds the flag to a command.
func (f storageFlag) addTo(flags *pflag.FlagSet) {
	help := f.help
	if f.required {
		help += " (required)"
	}
	if f.isBool {
		flags.Bool(f.name, false, help)
		return
	}
	flags.String(f.name, "", help)
}

func storageTypes() map[string]storageType {
	return map[string]storageType{
		"dir": {
			"Add a directory storage",
			"A shared directory must be available at the same path on every node. With --late-writes yes (the\n" +
				"default for shared directories), an isolated node with HA-managed guests on it is reset, because\n" +
				"writes queued in its kernel could still reach the storage.",
			"sauh storage add dir nas --path /mnt/nas --shared --late-writes no",
			append([]storageFlag{
				{name: "path", help: "directory path; created if it is missing", required: true},
				{name: "shared", help: "the directory is shared by all nodes", isBool: true},
				{
					name: "mountpoint", key: "is_mountpoint",
					help: "yes or a mount point: use the directory only while a file system is mounted there",
				},
			}, fileOptionFlags()...),
		},
		"nfs": {
			"Add an NFS storage, mounted automatically on every node",
			"Guests stall while the server is unreachable and continue when it returns. An isolated node with\n" +
				"HA-managed guests on the mount is reset, because writes queued in its kernel could still reach the\n" +
				"server. If a node's kernel cannot mount the export, QEMU accesses the images directly, which\n" +
				"requires NFSv3. With that client, an isolated node freezes its HA-managed guests and blocks\n" +
				"their connections instead.",
			"sauh storage add nfs nas --server 10.0.0.9 --export /srv/vms",
			append([]storageFlag{
				{name: "server", help: "server name or address", required: true},
				{name: "export", help: "export path on the server", required: true},
				{name: "path", help: "mount point on the nodes (default: /mnt/pve/NAME)"},
				{name: "options", help: "mount options, as for mount -o"},
				{
					name: "client", help: "NFS client: kernel, or qemu for nodes that cannot mount the export " +
						"(default: detected per node)",
				},
			}, fileOptionFlags()...),
		},
		"zfspool": {
			"Add a local ZFS pool or dataset",
			"Each node stores its own volumes in its local pool of that name.",
			"sauh storage add zfspool tank --pool tank/vms --sparse",
			[]storageFlag{
				{name: "pool", help: "ZFS pool or dataset, such as tank/vms", required: true},
				{name: "blocksize", help: "block size of new volumes, such as 16k (default: the ZFS default)"},
				{name: "sparse", help: "create thin-provisioned volumes", isBool: true},
			},
		},
		"lvm": {
			"Add a local LVM volume group",
			"Each node stores its own volumes in its local volume group of that name. Volumes are fully " +
				"allocated\nand do not support snapshots. New volumes are zeroed, which takes as long as writing " +
				"them. A volume\ngroup that is visible to several nodes is rejected, because access without locking " +
				"would corrupt it.",
			"sauh storage add lvm vms --vgname vms --saferemove",
			[]storageFlag{
				{name: "vgname", help: "volume group name, as shown by vgs", required: true},
				{name: "saferemove", help: "overwrite deleted volumes with zeroes", isBool: true},
			},
		},
		"lvmthin": {
			"Add a local LVM thin pool",
			"Each node stores its own volumes. They are thin-provisioned and support snapshots and clones.",
			"sauh storage add lvmthin local-lvm --vgname pve --thinpool data",
			[]storageFlag{
				{name: "vgname", help: "volume group name, as shown by vgs", required: true},
				{name: "thinpool", help: "thin pool name, as shown by lvs", required: true},
			},
		},
		"rbd": {
			"Add a Ceph RBD storage",
			"The nodes need the Ceph tools (package ceph-common), a Ceph configuration and a key.",
			"sauh storage add rbd fast --pool vms",
			[]storageFlag{
				{name: "pool", help: "Ceph pool (default: rbd)"},
				{name: "namespace", help: "namespace in the pool"},
				{name: "monhost", help: "monitor addresses, if not set in /etc/ceph/ceph.conf"},
				{
					name: "username",
					help: "Ceph user (default: admin), or sauh.nodes for per-node keys on a Ceph cluster managed " +
						"by Sauh",
				},
			},
		},
		pveconf.TypeKopia: repositoryType(),
	}
}

// fileOptionFlags returns the flags of file-based storage types.
func fileOptionFlags() []storageFlag {
	return append([]storageFlag{
		{name: "format", help: "format of new disks: raw or qcow2 (default: qcow2 for VMs)"},
		{name: "preallocation", help: "preallocation of new disks: off (default), metadata, falloc or full"},
		{name: "content-dirs", help: "other directories for iso, vztmpl, import, snippets and backup, such as iso=cds"},
	}, retentionFlags()...)
}

// commonFlags returns the flags of all storage types.
func commonFlags() []storageFlag {
	return []storageFlag{
		{name: "nodes", help: "comma-separated list of nodes that can use the storage (default: all)"},
		{name: "late-writes", help: "yes or no: whether writes from an isolated node can still reach the storage"},
	}
}

func storageAdd(env *command.Env) *cobra.Command {
	var types []*cobra.Command
	names, described := pveconf.StorageTypeNames(), storageTypes()
	for _, name := range names {
		types = append(types, storageAddType(env, name, described[name]))
	}
	add := command.Group("add", "Add a storage to the cluster", "  sauh storage add dir nas --path /mnt/nas --shared",
		types...)
	// Report an unknown storage type instead of its unknown flags.
	add.FParseErrWhitelist.UnknownFlags = true
	add.Args = cobra.ArbitraryArgs
	add.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return cmd.Help()
		}
		return command.UsageError(cmd, "unknown storage type '%s' (supported: %s); to add any other file system that "+
			"all nodes mount at the same path, use 'sauh storage add dir NAME --path PATH --shared'", args[0],
			strings.Join(names, ", "))
	}
	return add
}

func storageAddType(env *command.Env, name string, t storageType) *cobra.Command {
	cmd := &cobra.Command{
		Use: name + " NAME", Short: t.short, Long: t.long, Example: "  " + t.example, Args: command.Args("NAME"),
	}
	flags := slices.Concat(t.flags, commonFlags())
	content, isRepository := new(pveconf.ContentBackup), name == pveconf.TypeKopia
	if isRepository {
		flags = slices.DeleteFunc(flags, func(f storageFlag) bool { return f.name == "late-writes" })
		for _, f := range repositoryFiles() {
			f.addTo(cmd.Flags())
		}
	} else {
		content = cmd.Flags().String("content", "images,rootdir", contentHelp)
	}
	for _, f := range flags {
		f.addTo(cmd.Flags())
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		params := map[string]string{"type": name, "content": *content}
		for _, f := range flags {
			given := cmd.Flags().Lookup(f.name)
			switch {
			case given.Value.String() == "" && f.required:
				return command.UsageError(cmd, "%s needs --%s", cmd.CommandPath(), f.name)
			case !given.Changed:
			case f.isBool:
				if given.Value.String() == "true" {
					params[f.name] = "1"
				}
			default:
				params[cmp.Or(f.key, f.name)] = given.Value.String()
			}
		}
		if isRepository {
			if err := readRepositoryFiles(env, cmd, params); err != nil {
				return err
			}
			if err := AskRepositorySecrets(env, params); err != nil {
				return err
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
		Use: "set NAME", Short: "Update a storage's configuration", Args: command.Args("NAME"),
		Long: "A change that would harm a guest with a disk on the storage is refused. The directory, export or\n" +
			"volume group cannot be changed; add another storage instead.\n\n" +
			"New connection settings and secrets of a repository are stored only if they open it. --password-file\n" +
			"corrects the stored password; --new-password-file changes the password of the repository itself.",
		Example: "  sauh storage set nas --content images,iso\n  sauh storage set nas --disable\n" +
			"  sauh storage set nas --delete nodes",
	}
	set := command.SettingFlags(cmd.Flags(),
		command.Setting{Flag: "content", Key: "content", Help: contentHelp},
		command.Setting{Flag: "nodes", Key: "nodes", Help: "comma-separated list of nodes that can use the storage"},
		command.Setting{
			Flag: "disable", Key: "disable", Help: "disable the storage on all nodes; use --disable=false to enable it",
			Bool: true,
		},
		command.Setting{
			Flag: "late-writes", Key: "late-writes",
			Help: "yes or no: whether writes from an isolated node can still reach the storage",
		},
		command.Setting{Flag: "shared", Key: "shared", Help: "dir: the directory is shared by all nodes", Bool: true},
		command.Setting{
			Flag: "mountpoint", Key: "is_mountpoint",
			Help: "dir: yes or a mount point; use the directory only while a file system is mounted there",
		},
		command.Setting{Flag: "format", Key: "format", Help: "dir and nfs: format of new disks, raw or qcow2"},
		command.Setting{
			Flag: "preallocation", Key: "preallocation", Help: "dir and nfs: off, metadata, falloc or full",
		},
		command.Setting{
			Flag: "content-dirs", Key: "content-dirs",
			Help: "dir and nfs: other directories for content types, such as iso=cds",
		},
		command.Setting{
			Flag: "bwlimit", Key: "bwlimit", Help: "limits for copies in KiB/s, such as default=51200,move=10240",
		},
		command.Setting{Flag: "server", Key: "server", Help: "nfs and sftp: server name or address"},
		command.Setting{Flag: "options", Key: "options", Help: "nfs: mount options, as for mount -o"},
		command.Setting{
			Flag: "client", Key: "client", Help: "nfs: kernel, or qemu for nodes that cannot mount the export",
		},
		command.Setting{Flag: "pool", Key: "pool", Help: "zfspool and rbd: pool name"},
		command.Setting{Flag: "blocksize", Key: "blocksize", Help: "zfspool: block size of new volumes, such as 16k"},
		command.Setting{Flag: "sparse", Key: "sparse", Help: "zfspool: create thin-provisioned volumes", Bool: true},
		command.Setting{Flag: "saferemove", Key: "saferemove", Help: "lvm: overwrite deleted volumes", Bool: true},
		command.Setting{Flag: "namespace", Key: "namespace", Help: "rbd: namespace in the pool"},
		command.Setting{Flag: "monhost", Key: "monhost", Help: "rbd: monitor addresses"},
		command.Setting{
			Flag: "username", Key: "username", Help: "rbd: Ceph user, or sauh.nodes for per-node keys; sftp: user",
		},
		command.Setting{Flag: "prune-backups", Key: "prune-backups", Help: retentionFlags()[0].help},
		command.Setting{Flag: "max-protected-backups", Key: "max-protected-backups", Help: retentionFlags()[1].help},
		command.Setting{Flag: "endpoint", Key: "endpoint", Help: "s3: host and optional port"},
		command.Setting{Flag: "region", Key: "region", Help: "s3: region"},
		command.Setting{Flag: "access-key", Key: "access-key", Help: "s3: ID of the access key"},
		command.Setting{Flag: "tls", Key: "tls", Help: "s3: 0 to use plain HTTP, or 1"},
		command.Setting{Flag: "port", Key: "port", Help: "sftp: port"},
		command.Setting{Flag: "host-key", Key: "host-key", Help: hostKeyHelp},
	).WithEditFlags(cmd.Flags())
	for _, f := range repositoryFiles() {
		f.addTo(cmd.Flags())
	}
	cmd.Flags().String(newPasswordFlag, "", "`file` with a new password for the repository; - to enter it")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		e, errNoChange := set.Edit(cmd)
		if err := readRepositoryFiles(env, cmd, e.Set); err != nil {
			return err
		}
		if err := readNewPassword(env, cmd, e.Set); err != nil {
			return err
		}
		if len(e.Set)+len(e.Delete) == 0 {
			return errNoChange
		}
		if err := c.SetStorage(ctx, args[0], e); err != nil {
			return err
		}
		env.Say("storage %s updated", args[0])
		if cmd.Flags().Changed(newPasswordFlag) {
			env.Say("keep the new password outside this cluster: without it, no backup can be restored")
		}
		return nil
	})
	return cmd
}

// AddCommandLine returns the `sauh storage add` command that creates the storage described by a section of storage.cfg.
func AddCommandLine(s pveconf.Section) string {
	words := []string{"sauh storage add", s.Type, s.ID}
	for _, f := range storageTypes()[s.Type].flags {
		switch value, ok := s.Get(cmp.Or(f.key, f.name)); {
		case !ok || f.isBool && slices.Contains([]string{"0", "no", "off", "false"}, strings.ToLower(value)):
		case f.isBool:
			words = append(words, "--"+f.name)
		default:
			words = append(words, "--"+f.name, output.ShellQuote(value))
		}
	}
	return strings.Join(words, " ")
}

const contentHelp = "comma-separated content types: images (VM disks), rootdir (container volumes) and, for " +
	"directories, iso, vztmpl (container templates), import, snippets, backup"
