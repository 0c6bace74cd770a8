package cli_test

import (
	"bytes"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/testutil"
)

// The commands are the examples of Proxmox VE's manual, in an order in which they build on each other, and some bad
// ones. They run against an agent's real storage service; only the scans are faked. Storages that need a server or a
// pool are added for another node.
func TestTheExamplesOfThePvesmManual(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	backend := n.Member.Backend
	backend.NodeDisks = demotest.New(t).Backend.NodeDisks
	socket := filepath.Join(filepath.Dir(n.Paths.Run), "pvesm.sock")
	ln := testutil.Value(net.Listen("unix", socket))(t)
	srv := &http.Server{Handler: server.New(backend, server.Options{}), ConnContext: server.LocalConnContext}
	go func() { _ = srv.Serve(ln) }()
	defer srv.Close()

	dir := t.TempDir()
	const ok, refused = true, false
	for _, c := range []struct {
		line   string
		wantOK bool
		output string // a pattern for standard output followed by standard error
	}{
		{"add dir local --path DIR/var/lib/vz --content images,iso,vztmpl", ok, `^$`},
		{"add dir gone --path DIR/gone --create-base-path 0", refused, `no such file`},
		{"add nfs iso-templates --path /mnt/pve/iso --server 10.0.0.10 --export /space/iso --nodes n2", ok, `^$`},
		{"add lvm myspace --vgname myspace --nodes n2", ok, `^$`},
		{"add zfspool encrypted_zfs -pool tank/encrypted_data -nodes n2", ok, `^$`},
		{
			"add rbd ec --pool replicated --data-pool ec --nodes n2", ok,
			`warning: data-pool is stored but has no effect`,
		},
		{
			"add rbd ext --monhost 10.1.1.20 --content images --keyring /root/rbd.keyring", refused,
			`copy the file to /etc/ceph`,
		},
		{
			"add iscsi san --portal 10.10.10.1 --target iqn.2006-01.openfiler.com:tsn", refused,
			`type iscsi is not supported; connect`,
		},
		{
			"add cifs share --server 10.0.0.11 --share VMData --username anna", refused,
			`type cifs is not supported; mount`,
		},
		{
			"add cephfs fs --monhost 10.1.1.20 --content backup --keyring /root/cephfs.secret", refused,
			`type cephfs is not supported`,
		},
		{"add btrfs my-storage --path /my-storage", refused, `type btrfs is not supported; add its directory`},
		{
			"add pbs vault --server 10.0.0.12 --datastore main --username a@pbs --fingerprint 00:B4", refused,
			`type pbs is not supported`,
		},

		{"alloc local 100 vm-100-disk10.raw 4G", ok, `^successfully created 'local:100/vm-100-disk10.raw'\n$`},
		{"path local:100/vm-100-disk10.raw", ok, `^DIR/var/lib/vz/images/100/vm-100-disk10.raw\n$`},
		{"free local:100/vm-100-disk10.raw", ok, `^Removed volume 'local:100/vm-100-disk10.raw'\n$`},
		{"set local --format qcow2", ok, `^$`},
		{"alloc local 103 '' 4G", ok, `'local:103/vm-103-disk-0.qcow2'`},
		{"alloc local 104 vm-104-disk-0.raw 1M --format raw", ok, `'local:104/vm-104-disk-0.raw'`},
		{"alloc local 105 '' 50000G", ok, `'local:105/vm-105-disk-0.qcow2'`},
		{"free 105/vm-105-disk-0.qcow2 --storage local --delay 5", ok, `Removed`},
		{"list local", ok, `vm-103-disk-0.qcow2 +qcow2 +images +4294967296 103\n.*vm-104`},
		{"list local --vmid 104", ok, `^Volid.*\nlocal:104/.*\n$`},
		{"list local --content iso", ok, `^$`},
		{"list local --content vztmpl", ok, `^$`},
		{"status", ok, `(?m)^local +dir +active`},

		{"export local:103/vm-103-disk-0.qcow2 qcow2+size DIR/target --with-snapshots 1", ok, `^$`},
		{"export local:103/vm-103-disk-0.qcow2 qcow2+size DIR/target", refused, `file exists`},
		{"export local:103/vm-103-disk-0.qcow2 zfs DIR/other", refused, `must be qcow2\+size`},
		{
			"import local:106/vm-106-disk-0.qcow2 qcow2+size DIR/target --with-snapshots 1", ok,
			`imported 'local:106/vm-106-disk-0.qcow2'`,
		},
		{"import local:106/vm-106-disk-0.qcow2 qcow2+size DIR/target", refused, `already exists`},
		{"import local:106/vm-106-disk-0.qcow2 qcow2+size DIR/target --allow-rename", ok, `vm-106-disk-1.qcow2`},
		{"list local --vmid 106", ok, `disk-0.qcow2 +qcow2 +images +4294967296`},
		{"export local:104/vm-104-disk-0.raw raw+size DIR/raw", ok, `^$`},
		{"import local:107/vm-107-disk-0.qcow2 qcow2+size DIR/raw", refused, `self-contained qcow2`},
		{"import local:107/vm-107-disk-0.raw raw+size DIR/raw", ok, `imported`},
		{"list local --vmid 107", ok, `^Volid.*\n.*disk-0.raw +raw +images +1048576 107\n$`},

		{"set local --disable 1", ok, `^$`},
		{"status --storage local", ok, `disabled`},
		{"set local --disable 0", ok, `^$`},
		{"set local --shared 1", ok, `^$`},
		{"set local --content iso", ok, `^$`},
		{"set local --prune-backups keep-last=3", ok, `^$`},
		{"set local --prune-backups keep-all=1", ok, `^$`},
		{"set local --bwlimit restore=10240", ok, `^$`},
		{"set local --content-dirs iso=../etc", refused, `content-dirs: .* is not valid`},
		{"set myspace --format qcow2", refused, `storage type lvm has no option format`},
		{"set local --prune-backups keep-all=1,keep-last=3", refused, `cannot be set together`},
		{"prune-backups local", refused, `storage set local --content iso,backup`},
		{"set local --content backup", ok, `^$`},
		{"list local --content backup", ok, `^$`},
		{"prune-backups local --keep-last 1 --dry-run", ok, `^No backups found\n$`},
		{"prune-backups local", ok, `^$`},
		{"extractconfig local:backup/vzdump-qemu-100.vma", refused, `does not exist`},
		{"remove local", ok, `^$`},

		{"scan lvm", ok, `^pve\n`},
		{"lvmscan", ok, `^pve\n`},
		{"scan lvmthin pve", ok, `^data\n`},
		{"lvmthinscan pve", ok, `^data\n`},
		{"scan zfs", ok, `^tank\n`},
		{"zfsscan", ok, `^tank\n`},
		{"scan nfs nas", ok, `^/\S+ +\S+\n`},
		{"nfsscan nas", ok, `^/\S+ +\S+\n`},
		{"scan cifs 10.0.0.11 --username anna", refused, `type cifs is not supported`},
		{"scan iscsi 10.10.10.1:3260", refused, `type iscsi is not supported`},
		{"scan pbs 10.0.0.12 a@pbs", refused, `type pbs is not supported`},
	} {
		args := strings.Fields(strings.ReplaceAll(c.line, "DIR", dir))
		for i := range args {
			args[i] = strings.Trim(args[i], "'")
		}
		var stdout, stderr bytes.Buffer
		program := &cli.Program{Name: "pvesm", Env: command.Env{
			Socket: socket, Stdin: strings.NewReader(""), Stdout: &stdout, Stderr: &stderr, Now: now,
			Getenv: func(string) string { return "" },
		}}
		status := program.Run(t.Context(), args)
		got := strings.ReplaceAll(stdout.String()+stderr.String(), dir, "DIR")
		if (status == 0) != c.wantOK || !regexp.MustCompile(c.output).MatchString(got) {
			t.Errorf("pvesm %s: exit status %d and output\n%swant %s", c.line, status, got, c.output)
		}
	}
	testutil.Value(os.Stat(filepath.Join(dir, "var/lib/vz/template/iso")))(t)
}
