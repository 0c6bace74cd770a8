package backups_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
)

func archiveName(id model.VMID, day int) string {
	return fmt.Sprintf("vzdump-qemu-%s-2026_01_%02d-03_04_05.vma", id, day)
}

// withArchives returns a node whose storage nas has these files in its dump directory. Its guests 100 and 101 were
// created by an earlier release.
func withArchives(t *testing.T, options string, files ...string) (n *agenttest.Node, dump string) {
	t.Helper()
	n, dir := agenttest.NewNode(t), t.TempDir()
	n.Put(state.StorageCfgKey, "dir: nas\n\tpath "+dir+"\n\tcontent images,backup\n"+options)
	n.Put(model.GuestConfigKey("n1", 100), "name: web\n")
	n.Put(model.GuestConfigKey("n1", 101), "name: db\n")
	dump = testutil.Value(n.Member.Backups.Locate(t.Context(), "nas"))(t).Dump
	testutil.Must(t, os.MkdirAll(dump, 0o700))
	for _, name := range files {
		testutil.Must(t, os.WriteFile(filepath.Join(dump, name), []byte("data"), 0o600))
	}
	return n, dump
}

// identify gives each backup the identity (UID) of the guest with its ID, or of the cluster, as a backup run does.
func identify(t *testing.T, n *agenttest.Node) {
	t.Helper()
	ctx, catalog := t.Context(), n.Member.Backups
	n.Put(model.ClusterKey, `{"name":"demo","uuid":"this"}`)
	for _, b := range testutil.Value(catalog.List(ctx, "nas"))(t) {
		if b.VMID != 0 || b.Type == backup.Cluster {
			uid := testutil.Value(catalog.Identify(ctx, b.VMID))(t)
			testutil.Must(t, catalog.Annotate(ctx, "nas:"+b.Name, backup.Annotation{Identity: &uid}))
		}
	}
}

func wantArchives(t *testing.T, n *agenttest.Node, want ...string) {
	t.Helper()
	var got []string
	for _, b := range testutil.Value(n.Member.Backups.List(t.Context(), "nas"))(t) {
		got = append(got, filepath.Base(b.Name))
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestLocateRefusesStoragesThatCannotTakeBackups(t *testing.T) {
	n, empty := agenttest.NewNode(t), t.TempDir()
	n.Storage("disks", "")
	n.Put(state.StorageCfgKey, n.Get(state.StorageCfgKey)+
		"dir: usb\n\tpath "+empty+"\n\tcontent backup\n\tis_mountpoint yes\n\n"+
		"dir: far\n\tpath /far\n\tcontent backup\n\tnodes n2\n\n"+
		"zfspool: tank\n\tpool tank\n\tcontent images,backup\n\n"+
		"nfs: direct\n\tserver 192.0.2.1\n\texport /e\n\tclient qemu\n\tcontent backup\n\n"+
		"kopia: manual\n\tpath "+empty+"/repository\n")
	for name, want := range map[string]struct {
		kind error
		text string
	}{
		"disks":   {model.ErrInvalid, "`sauh storage set disks --content images,backup`"},
		"usb":     {model.ErrUnavailable, "nothing is mounted"},
		"far":     {model.ErrUnavailable, "restricted to n2"},
		"tank":    {model.ErrInvalid, "cannot hold backups"},
		"direct":  {model.ErrUnavailable, "built-in NFS client"},
		"manual":  {model.ErrUnavailable, "`sauh storage set manual --password-file FILE`"},
		"missing": {model.ErrNotFound, "does not exist"},
	} {
		_, err := n.Member.Backups.Locate(t.Context(), name)
		testutil.WantErrorWith(t, err, want.kind, want.text)
	}
	if files := testutil.Value(os.ReadDir(empty))(t); len(files) > 0 {
		t.Errorf("the empty mount point now has %v", files)
	}
}

func TestResolveStaysInsideTheStorage(t *testing.T) {
	n, dump := withArchives(t, "\tcontent-dirs backup=a/b\n")
	file := archiveName(100, 1)
	for _, archive := range []string{"nas:backup/" + file, filepath.Join(dump, file)} {
		location, name, err := n.Member.Backups.Resolve(t.Context(), archive)
		if err != nil || location.Dump != dump || filepath.Base(dump) != "b" || name != "backup/"+file {
			t.Errorf("%s: got %+v, %s, %v", archive, location, name, err)
		}
	}
	for _, archive := range []string{"nas:backup/../" + file, "nas:iso/a.iso", file, "nas:backup/"} {
		_, _, err := n.Member.Backups.Resolve(t.Context(), archive)
		testutil.WantErrorWith(t, err, model.ErrInvalid, "is not a backup")
	}
}

func TestPruneDeletesOnlyWhatIsSelectedAndNotKept(t *testing.T) {
	a := archiveName
	const renamed, config1, config2 = "vzdump-qemu-100-mine.vma", "sauh-config-2026_01_01-03_04_05.dump",
		"sauh-config-2026_01_02-03_04_05.dump"
	n, _ := withArchives(t, "\tprune-backups keep-last=1\n",
		a(100, 1), a(100, 1)+".protected", a(100, 2), a(100, 3), a(101, 1), a(101, 2), renamed, config1, config2)
	identify(t, n)
	catalog := n.Member.Backups

	testutil.Must(t, n.Run(catalog.StartPrune(t.Context(), api.PruneRequest{Storage: "nas", VMID: 100})))
	wantArchives(t, n, config1, config2, renamed, a(100, 1), a(100, 3), a(101, 1), a(101, 2))
	testutil.Must(t, n.Run(catalog.StartPrune(t.Context(), api.PruneRequest{Storage: "nas"})))
	wantArchives(t, n, config1, config2, renamed, a(100, 1), a(100, 3), a(101, 2))
	testutil.Must(t, n.Run(catalog.StartPrune(t.Context(), api.PruneRequest{Storage: "nas", WithCluster: true})))
	wantArchives(t, n, config2, renamed, a(100, 1), a(100, 3), a(101, 2))
}

func TestPruneAfterBackupKeepsNewAndFutureDatedBackups(t *testing.T) {
	a := archiveName
	n, dump := withArchives(t, "", a(100, 1), a(100, 2), a(100, 3), a(100, 4), a(101, 1))
	identify(t, n)
	created, log := testutil.Value(n.Member.Backups.Find(t.Context(), "nas:backup/"+a(100, 2)))(t), ""
	logf := func(format string, args ...any) { log += fmt.Sprintf(format, args...) }
	location := backup.Location{Storage: dump, Dump: dump}
	testutil.Must(t, n.Member.Backups.PruneAfter(t.Context(), location, vzdump.Retention{Last: 1}, created, logf))
	wantArchives(t, n, a(100, 2), a(100, 3), a(100, 4), a(101, 1))
	if !strings.Contains(log, "WARN: 2 backup(s) are dated after") {
		t.Errorf("no warning in %q", log)
	}
}

func TestAMissingOrInvalidRetentionDeletesNothing(t *testing.T) {
	for options, want := range map[string]string{
		"": "no prune-backups options configured",
		"\tprune-backups keep-last=1,keep-daily=many\n": "correct the setting",
	} {
		n, _ := withArchives(t, options, archiveName(100, 1), archiveName(100, 2))
		_, err := n.Member.Backups.StartPrune(t.Context(), api.PruneRequest{Storage: "nas"})
		testutil.WantErrorWith(t, err, model.ErrInvalid, want)
		wantArchives(t, n, archiveName(100, 1), archiveName(100, 2))
	}
}

func TestProtectedBackupsAreLimitedAndCannotBeDeleted(t *testing.T) {
	var files []string
	for day := range 7 {
		files = append(files, archiveName(100, day+1))
	}
	n, _ := withArchives(t, "", files...)
	catalog, user := n.Member.Backups, api.WithUser(t.Context(), "joe@pve")
	protect := func(ctx context.Context, i int, on bool) error {
		return catalog.Annotate(ctx, "nas:backup/"+files[i], backup.Annotation{Protected: &on})
	}
	for _, i := range []int{0, 1, 2, 3, 4, 4} {
		testutil.Must(t, protect(user, i, true))
	}
	testutil.WantErrorWith(t, protect(user, 5, true), model.ErrInvalid, "limited to 5")
	testutil.Must(t, protect(t.Context(), 5, true))
	n.Put(state.StorageCfgKey, n.Get(state.StorageCfgKey)+"\tmax-protected-backups 6\n")
	testutil.WantErrorWith(t, protect(t.Context(), 6, true), model.ErrInvalid, "limited to 6")
	testutil.Must(t, catalog.CheckProtectedLimit(user, "nas", 101))

	_, err := catalog.StartDelete(t.Context(), "nas:backup/"+files[0])
	testutil.WantErrorWith(t, err, model.ErrBusy, "--protected=false")
	testutil.Must(t, protect(user, 0, false))
	testutil.Must(t, n.Run(catalog.StartDelete(t.Context(), "nas:backup/"+files[0])))
	wantArchives(t, n, files[1:]...)
}

func TestDestroyingAGuestKeepsItsBackups(t *testing.T) {
	n, _ := withArchives(t, "", archiveName(100, 1))
	testutil.Must(t,
		n.Run(n.Member.Provisioner.Destroy(t.Context(), 100, api.DestroyRequest{Purge: true, Unreferenced: true})))
	wantArchives(t, n, archiveName(100, 1))
}

func TestARepositoryIsListedOnceUntilItChanges(t *testing.T) {
	n, e := withRepository(t)
	list := func() { testutil.Value(n.Member.Backups.List(t.Context(), "vault"))(t) }
	release := make(chan struct{})
	e.set(func(context.Context) error { <-release; return nil })

	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	_, err := n.Member.Backups.List(expired, "vault")
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "vault is not responding")
	var wg sync.WaitGroup
	for range 5 {
		wg.Go(func() {
			if all, err := n.Member.Backups.List(t.Context(), "vault"); err != nil || len(all) != 1 {
				t.Errorf("got %v, %v", all, err)
			}
		})
	}
	testutil.Value(n.Member.Storages.ListStorages(t.Context()))(t) // it must not wait for the repository
	close(release)
	wg.Wait()

	for i, change := range []func(){
		func() {},
		func() { n.Member.Backups.Changed("vault") },
		func() { n.Put(model.BackupChangePrefix+"vault", "n2") },
	} {
		change()
		list()
		list()
		if got := e.count("List"); got != i+1 {
			t.Fatalf("step %d: %d listings", i, got)
		}
		if _, announced := n.Member.Cache.Snapshot().Get(model.BackupChangePrefix + "vault"); i == 1 && !announced {
			t.Error("the other nodes do not learn of the change")
		}
	}
}

func TestTheStatusOfARepositoryIsThatOfItsLastListing(t *testing.T) {
	n, e := withRepository(t)
	for _, failure := range []error{errors.New("connection refused"), nil} {
		e.set(func(context.Context) error { return failure })
		_, err := n.Member.Backups.List(t.Context(), "vault")
		status := testutil.Value(n.Member.Storages.ListStorages(t.Context()))(t)[0]
		if !errors.Is(err, failure) || status.Active != (failure == nil) {
			t.Errorf("after %v: got %v and %+v", failure, err, status)
		}
	}
}
