package demotest

import (
	"archive/tar"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/archive"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
)

// The files of [Node.AddBackups]. Their volume IDs start with "nas:backup/".
const (
	ClusterBackup   = "sauh-config-2026_01_01-03_04_05.dump"
	OldestOf100     = "vzdump-qemu-100-2025_12_30-03_04_05.vma.zst"
	MiddleOf100     = "vzdump-qemu-100-2025_12_31-03_04_05.vma.zst"
	NewestOf100     = "vzdump-qemu-100-2026_01_01-03_04_05.vma.zst"
	ContainerBackup = "vzdump-lxc-200-2026_01_01-03_04_05.tar.zst"
)

func (n *Node) dump() string { return filepath.Join(n.Dir, "nas", "dump") }

// AddBackups replaces the backups on nas with five that can be listed, but not restored. The oldest of guest 100 is
// protected and has notes, and its newest was verified.
func (n *Node) AddBackups() {
	n.T.Helper()
	testutil.Must(n.T, os.RemoveAll(n.dump()))
	for _, name := range []string{OldestOf100, MiddleOf100, NewestOf100, ContainerBackup} {
		n.AddFile("nas/dump/"+name, 3<<20)
		n.assign("nas:backup/" + name)
	}
	n.write(filepath.Join(n.dump(), ClusterBackup), "configuration\n")
	n.assign("nas:backup/" + ClusterBackup)
	n.write(filepath.Join(n.dump(), OldestOf100+".protected"), "")
	n.write(filepath.Join(n.dump(), OldestOf100+".notes"), "before the upgrade\nof the shop")
	passed := backup.Verification{State: backup.Passed, Boot: backup.Passed, Time: Start}
	testutil.Must(n.T, n.Member.Backups.Annotate(n.T.Context(), "nas:backup/"+NewestOf100,
		backup.Annotation{Verification: &passed}))
}

// AddArchive writes an uncompressed archive to nas that can be restored, and returns its path. It has a container if
// the name ends in ".tar", and otherwise a VM with a disk on nas. lines are added to its configuration. It belongs
// to the guest whose ID is in the name, if there is one.
func (n *Node) AddArchive(name string, lines ...string) string {
	n.T.Helper()
	file := filepath.Join(n.dump(), name)
	testutil.Must(n.T, os.MkdirAll(n.dump(), 0o755))
	defer n.assign("nas:backup/" + name)
	if strings.HasSuffix(name, ".tar") {
		conf := "rootfs: nas:200/vm-200-disk-0.raw,size=1G\nunprivileged: 1\n" + strings.Join(lines, "\n")
		var b strings.Builder
		w := tar.NewWriter(&b)
		testutil.Must(n.T, w.WriteHeader(&tar.Header{Name: "./etc/vzdump/pct.conf", Size: int64(len(conf))}))
		_, err := w.Write([]byte(conf))
		testutil.Must(n.T, errors.Join(err, w.Close()))
		n.write(file, b.String())
		return file
	}
	src := backuptest.VM(100, 0, map[string]*backuptest.Image{"drive-scsi0": backuptest.NewImage(1 << 20)})
	var conf strings.Builder
	conf.WriteString("memory: 512\nscsi0: nas:100/vm-100-disk-0.raw,size=1M\n#qmdump#map:scsi0:drive-scsi0:nas:raw:\n")
	for _, line := range lines {
		conf.WriteString(line + "\n")
	}
	src.Files = map[string][]byte{backup.VMConfig: []byte(conf.String())}
	scratch := n.T.TempDir()
	target := testutil.Value(archive.Open(scratch))(n.T)
	result, err := target.Write(n.T.Context(), src, backup.WriteOptions{})
	testutil.Must(n.T, errors.Join(err, target.Close()))
	testutil.Must(n.T, os.Rename(filepath.Join(scratch, filepath.Base(result.Info.Name)), file))
	return file
}

func (n *Node) assign(volume string) {
	n.T.Helper()
	ctx, catalog := n.T.Context(), n.Member.Backups
	if b, err := catalog.Find(ctx, volume); err == nil && (b.VMID != 0 || b.Type == backup.Cluster) {
		if uid, err := catalog.Identify(ctx, b.VMID); !errors.Is(err, model.ErrNotFound) {
			testutil.Must(n.T, errors.Join(err, catalog.Annotate(ctx, volume, backup.Annotation{Identity: &uid})))
		}
	}
}

// RunBackupJobs starts the scheduler, which follows the real clock: schedule each job for the year 2060.
func (n *Node) RunBackupJobs() {
	n.Member.Routines.Go(func() { n.Member.BackupJobs.Run(n.Member.Ctx) })
}

type runs struct {
	api.BackupRuns
	n *Node
}

func (r runs) Run(ctx context.Context, o vzdump.Options) (string, error) {
	r.n.Record("BackupRuns.Run", "%v storage=%s mode=%s compress=%s prune=%s", o.VMIDs, o.Storage, o.Mode,
		o.Compression, o.Prune)
	return r.BackupRuns.Run(ctx, o)
}

// restores plans and authorizes each request, but does not carry out one that starts a guest or unpacks a container.
type restores struct {
	api.Restores
	n *Node
}

var errAuthorized = errors.New("authorized")

type authorize = func(context.Context, api.RestorePlan) error

func stopAfter(f authorize) authorize {
	return func(ctx context.Context, p api.RestorePlan) error {
		if err := f(ctx, p); err != nil {
			return err
		}
		return errAuthorized
	}
}

func (r restores) RestoreBackup(ctx context.Context, q api.GuestRestoreRequest) (string, error) {
	r.n.Record("Restores.RestoreBackup",
		"%s %d from %s %v storage %q pool %q force %t unique %t start %t HA %t limit %d", q.Kind.Noun(), q.VMID,
		q.Archive, q.Params, q.Storage, q.Pool, q.Force, q.Unique, q.Start, q.HAManaged, q.Bandwidth.KiB)
	if r.n.PlanOnly || q.Start || q.Kind == model.CT {
		q.Authorize = stopAfter(q.Authorize)
	}
	upid, err := r.Restores.RestoreBackup(ctx, q)
	if errors.Is(err, errAuthorized) {
		return r.n.emptyTask(ctx, q.Kind.TaskType("restore"), q.VMID)
	}
	return upid, err
}

func (r restores) VerifyBackup(ctx context.Context, q api.VerifyRequest) (string, error) {
	r.n.Record("Restores.VerifyBackup", "%s boot %t timeout %s storage %q", q.Volume, q.Boot, q.Timeout, q.Storage)
	q.Authorize = stopAfter(q.Authorize) // called only for a boot test
	upid, err := r.Restores.VerifyBackup(ctx, q)
	if errors.Is(err, errAuthorized) {
		return r.n.emptyTask(ctx, "verify", 100)
	}
	return upid, err
}
