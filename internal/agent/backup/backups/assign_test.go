package backups_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cli/clitest"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
)

const (
	uuid1      = "smbios1: uuid=11111111-1111-4111-8111-111111111111\n"
	uuid2      = "smbios1: uuid=22222222-2222-4222-8222-222222222222\n"
	mac1, mac2 = "net0: virtio=BC:24:11:00:00:01\n", "net0: virtio=BC:24:11:00:00:02\n"
)

// contents is a backup engine that returns the text of an archive as its guest's configuration.
type contents struct{ backup.Engine }

func (contents) Manifest(_ context.Context, location backup.Location, name string) (backup.Manifest, error) {
	text, err := os.ReadFile(filepath.Join(location.Dump, filepath.Base(name)))
	return backup.Manifest{Files: map[string][]byte{backup.VMConfig: text, backup.ClusterDump: text}}, err
}

// wantRelations matches the backups to guests, and then checks how each backup relates to the guest that has its VMID.
// want has one letter per backup: U (unassigned), P (of the present guest) or F (of a former, destroyed guest).
func wantRelations(t *testing.T, n *agenttest.Node, want string) {
	t.Helper()
	testutil.Must(t, n.Member.Backups.Adopt(t.Context(), "nas"))
	got := ""
	for _, b := range testutil.Value(n.Member.Backups.List(t.Context(), "nas"))(t) {
		got += string("UPF"[b.Relation])
	}
	if got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestBackupsOfEarlierReleasesAreAssignedOnlyIfUnambiguous(t *testing.T) {
	created := fmt.Sprintf("meta: ctime=%d\n", time.Date(2026, 1, 3, 0, 0, 0, 0, time.Local).Unix())
	for name, tc := range map[string]struct {
		deleted        string // "before" or "after" the guest's creation
		earlier, guest string // the configurations in the first two and the last two backups
		want           string
	}{
		"the ID was never used before":      {"", mac1, mac1, "PPPP"},
		"another cluster has the ID too":    {"", mac1, mac2, "UUPP"},
		"another ID was deleted later":      {"after", mac1, mac1, "PPPP"},
		"they are older than the VM":        {"", uuid1, created + uuid2, "UUPP"},
		"a reused ID, and another UUID":     {"before", uuid1 + mac1, uuid2 + mac1, "UUPP"},
		"a reused ID, and a chosen UUID":    {"before", "meta: ctime=1\n" + uuid1, created + uuid1, "UUPP"},
		"a reused ID, and a chosen address": {"before", mac1, mac1, "UUUU"},
		"nothing to compare":                {"", "cores: 1\n", "cores: 1\n", "UUUU"},
		"an invalid configuration":          {"", "memory: much\n", mac1, "UUPP"},
		"a reused ID, and no evidence":      {"before", "cores: 1\n", "cores: 1\n", "UUUU"},
	} {
		t.Run(name, func(t *testing.T) {
			n, dump := withArchives(t, "")
			n.Member.BackupEngine = contents{n.Member.BackupEngine}
			for day, text := range []string{tc.earlier, tc.earlier, tc.guest, tc.guest} {
				testutil.Must(t, os.WriteFile(filepath.Join(dump, archiveName(200, day+1)), []byte(text), 0o600))
			}
			for _, when := range []string{"before", "after"} {
				if tc.deleted == when {
					n.Put(model.DeletedKey(200), "1")
				}
				n.Put(model.VMIDPrefix+"200", "n1")
			}
			n.Put(model.GuestConfigKey("n1", 200), tc.guest+"name: web\n")
			wantRelations(t, n, tc.want)

			prune := api.PruneRequest{Storage: "nas", Retention: "keep-last=1"}
			testutil.Must(t, n.Run(n.Member.Backups.StartPrune(t.Context(), prune)))
			wantRelations(t, n, map[string]string{"PPPP": "P", "UUPP": "UUP", "UUUU": "UUUU"}[tc.want])

			testutil.Must(t, n.DestroyGuest(200))
			testutil.Must(t, n.Create(200))
			n.Put(model.GuestConfigKey("n1", 200), tc.guest+"name: web\n") // the same configuration
			wantRelations(t, n, map[string]string{"PPPP": "F", "UUPP": "UUF", "UUUU": "UUUU"}[tc.want])
		})
	}
}

func TestGuestRecreatedByOlderReleaseDoesNotInheritBackups(t *testing.T) {
	n, _ := withArchives(t, "", archiveName(200, 1))
	testutil.Must(t, n.Create(200))
	uid := testutil.Value(n.Member.Backups.Identify(t.Context(), 200))(t)
	testutil.Must(t, n.Member.Backups.Annotate(t.Context(), "nas:backup/"+archiveName(200, 1),
		backup.Annotation{Identity: &uid}))
	wantRelations(t, n, "P")
	n.Delete(model.VMIDPrefix + "200")
	n.Put(model.VMIDPrefix+"200", "n1")
	wantRelations(t, n, "F")
}

// withOlderBackups returns a node with guest 200 of an earlier release, and a backup of each configuration.
func withOlderBackups(t *testing.T, guest string, saved ...string) *agenttest.Node {
	n, dump := withArchives(t, "")
	n.Member.BackupEngine = contents{n.Member.BackupEngine}
	for day, text := range saved {
		testutil.Must(t, os.WriteFile(filepath.Join(dump, archiveName(200, day+1)), []byte(text), 0o600))
	}
	n.Put(model.VMIDPrefix+"200", "n1")
	n.Put(model.GuestConfigKey("n1", 200), guest)
	return n
}

func TestTenantCanUseLegacyBackupOnlyOnceMatchedToGuest(t *testing.T) {
	n := withOlderBackups(t, mac1, mac2, mac1)
	clitest.Run(t, n.Member.Backend, `
sauh user add joe@pve
sauh acl add /vms/200 joe@pve PVEVMAdmin
sauh acl add /storage/nas joe@pve PVEDatastoreUser`)
	want := func(when string, want ...bool) {
		t.Helper()
		n.Sync()
		joe := testutil.Value(n.Member.Accounts.AccessDB())(t).Privileges("joe@pve")
		for i, b := range testutil.Value(n.Member.Backups.List(t.Context(), "nas"))(t) {
			if got := api.MayUseBackup(joe, "nas", b) == nil; got != want[i] {
				t.Errorf("%s, access to backup %d is %v", when, i, got)
			}
		}
	}
	want("before the comparison", false, false)
	wantRelations(t, n, "UP")
	want("after the comparison", false, true)
	testutil.Must(t, n.DestroyGuest(200))
	want("after the guest is destroyed", false, true)
}

// readOnly is a storage that cannot record the identities of its backups.
type readOnly struct{ backup.Engine }

func (readOnly) Annotate(context.Context, backup.Location, string, backup.Annotation) error {
	return os.ErrPermission
}

func TestBackupIsMatchedToGuestEvenOnReadOnlyStorage(t *testing.T) {
	n := withOlderBackups(t, mac1, mac2, mac1)
	writable := n.Member.BackupEngine
	n.Member.BackupEngine = readOnly{writable}
	testutil.WantErrorWith(t, n.Member.Backups.Adopt(t.Context(), "nas"), os.ErrPermission, "")
	all := testutil.Value(n.Member.Backups.List(t.Context(), "nas"))(t)
	if all[0].Relation != backup.Unassigned || all[1].Relation != backup.Present {
		t.Errorf("got %+v, want only the second backup to be the guest's", all)
	}
	n.Member.BackupEngine = writable
	wantRelations(t, n, "UP")
	testutil.Must(t, n.DestroyGuest(200))
	wantRelations(t, n, "UF") // so the match was recorded later
}

func TestNoBackupIsAssignedOrPrunedOnlyByItsTime(t *testing.T) {
	n, _ := withArchives(t, "", archiveName(200, 1), archiveName(200, 2)) // they are corrupt
	n.Put(model.VMIDPrefix+"200", "n1")
	n.Put(model.GuestConfigKey("n1", 200), mac1)
	clitest.Run(t, n.Member.Backend,
		"! sauh backup restore nas:backup/"+archiveName(200, 1)+" --force => may not be the guest")
	prune := api.PruneRequest{Storage: "nas", Retention: "keep-last=1"}
	testutil.Must(t, n.Run(n.Member.Backups.StartPrune(t.Context(), prune)))
	wantRelations(t, n, "UU")
}

func TestADryRunComparesOlderBackupsAsAPruneDoes(t *testing.T) {
	n := withOlderBackups(t, mac1, mac2, mac1, mac1)
	var got []vzdump.Mark
	prune := api.PruneRequest{Storage: "nas", Retention: "keep-last=1"}
	for _, b := range testutil.Value(n.Member.Backups.PlanPrune(t.Context(), prune))(t) {
		got = append(got, b.Mark)
	}
	if want := []vzdump.Mark{vzdump.Keep, vzdump.Remove, vzdump.Keep}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestAnotherClustersBackupsAreNeverPruned(t *testing.T) {
	n, dir := withArchives(t, "", archiveName(200, 1), archiveName(200, 2))
	n.Member.BackupEngine = contents{n.Member.BackupEngine}
	for day := range 2 {
		testutil.Must(t, n.Member.Backups.Annotate(t.Context(), "nas:backup/"+archiveName(200, day+1),
			backup.Annotation{Identity: new("ELSEWHERE")}))
	}
	n.Put(model.ClusterKey, `{"name":"demo","uuid":"this"}`)
	// without an identity, as an earlier release wrote them
	for day, uuid := range []string{"another", "this", "this"} {
		var file bytes.Buffer
		kvs := []store.KV{{Key: model.ClusterKey, Value: state.MustJSON(model.Cluster{Name: "demo", UUID: uuid})}}
		testutil.Must(t, dump.Write(&file, dump.Dump{Cluster: "demo", UUID: uuid, KVs: kvs}))
		name := fmt.Sprintf("sauh-config-2026_01_%02d-03_04_05.dump", day+1)
		testutil.Must(t, os.WriteFile(filepath.Join(dir, name), file.Bytes(), 0o600))
	}
	prune := api.PruneRequest{Storage: "nas", Retention: "keep-last=1", WithCluster: true}
	testutil.Must(t, n.Run(n.Member.Backups.StartPrune(t.Context(), prune)))
	wantRelations(t, n, "UPFF")
}

func TestAGuestWhoseFileIsDeletedAndWrittenAgainKeepsItsBackups(t *testing.T) {
	const path, nic = "nodes/n1/qemu-server/200.conf", "memory: 64\n"
	for name, tc := range map[string]struct {
		destroyed  bool
		file, want string
	}{
		"the same guest":    {false, uuid1 + nic + "name: edited\n", "P"},
		"another guest":     {false, uuid2 + nic, "F"},
		"a destroyed guest": {true, uuid1 + nic, "F"},
	} {
		t.Run(name, func(t *testing.T) {
			n := withOlderBackups(t, uuid1+nic, uuid1+nic)
			(&demotest.Node{Node: n}).NeedQEMU()
			wantRelations(t, n, "P")
			if tc.destroyed {
				testutil.Must(t, n.DestroyGuest(200))
			} else {
				testutil.Must(t, n.Member.ConfigFiles.Delete(t.Context(), path, configfs.Any))
			}
			n.Sync()
			testutil.Value(n.Member.ConfigFiles.Put(t.Context(), path, []byte(tc.file), configfs.Any))(t)
			n.Sync()
			wantRelations(t, n, tc.want)
		})
	}
}

func TestTheRecordOfADestroyedGuestLastsAsLongAsItsBackups(t *testing.T) {
	n := withOlderBackups(t, mac1, mac1)
	wantRelations(t, n, "P")
	testutil.Must(t, n.DestroyGuest(200))
	testutil.Must(t, n.DestroyGuest(100)) // which has no backups
	wantRecords := func(days time.Duration, want int) {
		t.Helper()
		n.Sync()
		now := time.Now().Add(days * 24 * time.Hour)
		testutil.Must(t, n.Member.Backups.RenewFormers(t.Context(), "nas", now))
		n.Sync()
		n.Member.Backups.ExpireFormers(t.Context(), now)
		n.Sync()
		if got := len(storecache.Values[state.Former](n.Member.Cache.Snapshot(), model.FormerPrefix)); got != want {
			t.Errorf("%d records after %d days, want %d", got, days, want)
		}
	}
	wantRecords(0, 1)
	wantRecords(100, 1)
	testutil.Must(t, n.Run(n.Member.Backups.StartDelete(t.Context(), "nas:backup/"+archiveName(200, 1))))
	wantRecords(180, 1)
	wantRecords(200, 0)
}
