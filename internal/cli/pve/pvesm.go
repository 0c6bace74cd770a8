package pve

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/pveconf"
)

func pvesmCommand(env *command.Env) *cobra.Command {
	const storage, scan = "/nodes/{node}/storage", "GET /nodes/{node}/scan/"
	return pveProgram(env, "pvesm", "Manage storages (Proxmox VE-compatible)", "status", []pveCommand{
		{
			name: "status", call: "GET " + storage, short: "List storages and their usage", example: "--storage nas",
			show: showStorages,
		},
		{
			name: "list", args: "STORAGE", call: "GET " + storage + "/{storage}/content",
			short: "List a storage's volumes", example: "nas --vmid 100", show: showVolumes,
		},
		{
			name: "alloc", args: "STORAGE VMID FILENAME SIZE", call: "POST " + storage + "/{storage}/content",
			do:    allocVolume,
			short: "Allocate a volume (FILENAME may be ''; SIZE defaults to KiB)", example: "nas 100 '' 4G",
		},
		{
			name: "free", args: "VOLUME", options: "storage delay", do: freeVolume, short: "Delete a volume",
			example: "nas:100/vm-100-disk-1.qcow2",
		},
		{
			name: "add", args: "TYPE STORAGE", call: "POST /storage", do: addStorage, short: "Add a storage",
			example: "dir nas --path /mnt/nas --shared 1",
		},
		{
			name: "remove", args: "STORAGE", call: "DELETE /storage/{storage}",
			short: "Remove a storage without deleting its volumes", example: "nas",
		},
		{
			name: "set", args: "STORAGE", call: "PUT /storage/{storage}", do: setStorage, short: "Update a storage",
			example: "nas --content images,iso",
		},
		{
			name: "path", args: "VOLUME", do: volumePath, short: "Show the path of a volume on this node",
			example: "nas:100/vm-100-disk-0.qcow2",
		},
		{
			name: "export", args: "VOLUME FORMAT FILENAME", options: "with-snapshots? base snapshot snapshot-list",
			do:      exportVolume,
			short:   "Write a volume as a raw+size or qcow2+size stream to a file, or to - for standard output",
			example: "nas:100/vm-100-disk-0.qcow2 qcow2+size disk.stream --with-snapshots 1",
		},
		{
			name: "import", args: "VOLUME FORMAT FILENAME", do: importVolume,
			options: "with-snapshots? allow-rename? base snapshot delete-snapshot",
			short:   "Create a volume from a stream that 'pvesm export' wrote",
			example: "nas:101/vm-101-disk-0.raw raw+size disk.stream",
		},
		{
			name: "scan nfs", aliases: "nfsscan", args: "SERVER", call: scan + "nfs",
			show:  showFields("path", "options"),
			short: "List the exports of an NFS server", example: "10.0.0.9",
		},
		{
			name: "scan lvm", aliases: "lvmscan", call: scan + "lvm", show: showFields("vg"),
			short: "List this node's volume groups",
		},
		{
			name: "scan lvmthin", aliases: "lvmthinscan", args: "VG", call: scan + "lvmthin", show: showFields("lv"),
			short: "List the thin pools of a volume group", example: "pve",
		},
		{
			name: "scan zfs", aliases: "zfsscan", call: scan + "zfs", show: showFields("pool"),
			short: "List this node's ZFS pools and datasets",
		},
		{name: "scan cifs", aliases: "cifsscan", unsupported: unsupportedStorage("cifs")},
		{name: "scan iscsi", aliases: "iscsiscan", unsupported: unsupportedStorage("iscsi")},
		{name: "scan pbs", unsupported: unsupportedStorage("pbs")},
		{
			name: "prune-backups", args: "STORAGE", options: "dry-run? type vmid " + keepOptions, do: pruneStorage,
			short: "Delete the backups that a retention does not keep", example: "nas --keep-last 3 --dry-run",
		},
		{
			name: "extractconfig", args: "VOLUME", call: "GET /nodes/{node}/vzdump/extractconfig",
			show:    showBackupConfig,
			short:   "Show the guest configuration in a backup",
			example: "nas:backup/vzdump-qemu-100-2026_01_02-03_04_05.vma.zst",
		},
		{
			name:        "apiinfo",
			unsupported: "Sauh has no API for storage plugins; see 'sauh storage add --help' for its storage types",
		},
	})
}

// unsupportedStorage says what to use in place of a storage type.
func unsupportedStorage(kind string) string {
	names := pveconf.StorageTypeNames()
	instead := "use " + strings.Join(names[:len(names)-1], ", ") + " or " + names[len(names)-1]
	switch kind {
	case "cifs", "cephfs", "glusterfs":
		instead = "mount it at the same path on every node, and add that with " +
			"'pvesm add dir NAME --path PATH --shared 1 --is_mountpoint 1'"
	case "btrfs":
		instead = "add its directory with 'pvesm add dir NAME --path PATH'"
	case "iscsi", "iscsidirect", "zfs":
		instead = "connect the LUN to one node, create a volume group on it, and add that with " +
			"'pvesm add lvm NAME --vgname GROUP --nodes NODE'"
	case "pbs":
		instead = "for incremental backups, use 'pvesm add kopia NAME --path PATH'"
	case "esxi":
		instead = "export the guest as an OVA file, and use 'sauh vm import'"
	}
	return "storage type " + kind + " is not supported; " + instead
}

func addStorage(r *pveRun) error {
	kind := r.params.Get("type")
	if !slices.Contains(pveconf.StorageTypeNames(), kind) {
		return command.UsageError(r.cmd, "%s", unsupportedStorage(kind))
	}
	if r.params.Has("keyring") {
		return command.UsageError(r.cmd, "--keyring is not supported: copy the file to "+
			"/etc/ceph/ceph.client.USERNAME.keyring on each node, and use --username USERNAME")
	}
	if kind == "kopia" {
		if err := completeRepository(r); err != nil {
			return err
		}
	}
	_, err := r.call("POST /storage")
	return err
}

// showFields prints some fields of each row, in aligned columns without a heading.
func showFields(first string, more ...string) func(*pveRun, json.RawMessage) error {
	return func(r *pveRun, data json.RawMessage) error {
		rows, err := pveRows(data)
		width := 0
		for _, row := range rows {
			width = max(width, len(text(row[first])))
		}
		for _, row := range rows {
			var line strings.Builder
			line.WriteString(text(row[first]))
			for _, field := range more {
				line.WriteString(strings.Repeat(" ", max(0, width-len(line.String()))+1) + text(row[field]))
			}
			r.env.Say("%s", line.String())
		}
		return err
	}
}

// freeVolume always waits for the deletion, so --delay changes nothing.
func freeVolume(r *pveRun) error {
	if err := r.checkOptions("volume", "storage", "delay"); err != nil {
		return err
	}
	volid, given := r.params.Get("volume"), r.params.Get("storage")
	if given != "" && !strings.Contains(volid, ":") {
		volid = given + ":" + volid
	}
	name, err := r.storageOf(volid)
	if err != nil {
		return err
	}
	if given != "" && given != name {
		return command.UsageError(r.cmd, "volume %s is not on storage %s", volid, given)
	}
	if err := r.c.DeleteVolume(r.ctx, "localhost", volid); err != nil {
		return err
	}
	r.env.Say("Removed volume '%s'", volid)
	return nil
}
