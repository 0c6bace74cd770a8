package server_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/access"
)

const (
	nasContent  = "/nodes/n1/storage/nas/content"
	nasPrune    = "/nodes/n1/storage/nas/prunebackups"
	backupOf100 = nasContent + "/nas:backup/" + demotest.MiddleOf100
)

// newBackupFixture returns a permissionFixture on a node with backups, and with a disk of guest 100.
func newBackupFixture(t *testing.T) (*permissionFixture, *demotest.Node) {
	n := demotest.New(t)
	n.AddBackups()
	n.AddFile("nas/images/100/vm-100-disk-0.raw", 1<<20)
	return newPermissionFixture(n.Backend, n.Fingerprint), n
}

func TestBackupAccessNeedsStorageOrGuestPrivileges(t *testing.T) {
	b, n := newBackupFixture(t)
	const space, guest = "/storage/nas:Datastore.AllocateSpace", "/vms/100:VM.Backup"
	const allocate, audit = "/storage/nas:Datastore.Allocate", "/storage/nas:Datastore.Audit"
	for _, line := range []string{
		"GET " + backupOf100, "PUT " + backupOf100 + " protected=1", "DELETE " + backupOf100,
		"DELETE " + nasPrune + "?vmid=100",
	} {
		for grants, refusal := range map[string]string{
			space + " " + guest: "", allocate: "", space + " /vms/101:VM.Backup": "VM.Backup",
			audit + " " + guest: "Permission check failed",
		} {
			b.grant(t, strings.Fields(grants))
			b.want(t, "joe@pve", line, refusal, grants)
			if refusal == "" {
				n.Settle()
				n.AddBackups()
			}
		}
	}
	b.grant(t, []string{space, guest})
	for _, line := range []string{"DELETE " + nasPrune, "DELETE " + nasContent + "/nas:100/vm-100-disk-0.raw"} {
		b.want(t, "joe@pve", line, "Datastore.Allocate", "only the guest")
	}
	for _, path := range []string{nasContent + "?content=backup", nasPrune} {
		got := sendAs(b.srv, "joe@pve", "GET", path, "").Body.String()
		if strings.Count(got, `"vmid":100`) != 3 || strings.Count(got, `"volid"`) != 3 {
			t.Errorf("the guest's user sees %s", got)
		}
	}
}

func TestConfigurationBackupsAreOnlyForRoot(t *testing.T) {
	b, n := newBackupFixture(t)
	b.grant(t, []string{""})
	const config = nasContent + "/nas:backup/" + demotest.ClusterBackup
	for _, line := range []string{
		"GET " + config, "PUT " + config + " notes=x", "DELETE " + config, "DELETE " + nasPrune + "?type=config",
	} {
		b.want(t, "joe@pve", line, "root", "an administrator")
		b.want(t, access.Root, line, "", "root")
		n.Settle()
	}
	n.AddBackups()
	for _, path := range []string{nasContent, nasPrune} {
		for user, want := range map[string]bool{"joe@pve": false, access.Root: true} {
			got := sendAs(b.srv, user, "GET", path, "").Body.String()
			if strings.Contains(got, demotest.ClusterBackup) != want {
				t.Errorf("%s sees %s", user, got)
			}
		}
	}
}

// anyStorage accepts every storage configuration, whereas a real node would connect to the repository.
type anyStorage struct{ api.Storages }

func (anyStorage) AddStorage(context.Context, string, map[string]string) error    { return nil }
func (anyStorage) ChangeStorage(context.Context, string, api.StorageChange) error { return nil }

func TestRepositoryLocationsAreOnlyForRoot(t *testing.T) {
	n := demotest.New(t)
	n.Backend.Storages = anyStorage{n.Backend.Storages}
	b := newPermissionFixture(n.Backend, n.Fingerprint)
	b.grant(t, []string{""})
	for _, line := range []string{
		"POST /storage storage=vault&type=kopia&backend=s3",
		"PUT /storage/nas endpoint=s3.invalid", "PUT /storage/nas password=x", "PUT /storage/nas new-password=x",
	} {
		b.want(t, "joe@pve", line, "root", "an administrator")
		b.want(t, access.Root, line, "", "root")
	}
}

type unresponsiveEngine struct{ backup.Engine }

func (unresponsiveEngine) List(context.Context, backup.Location) ([]backup.Info, error) {
	return nil, errors.New("not responding")
}

func TestFailingBackupsDoNotHideOtherContent(t *testing.T) {
	b, n := newBackupFixture(t)
	b.grant(t, nil)
	n.Member.BackupEngine = unresponsiveEngine{}
	got := sendAs(b.srv, access.Root, "GET", nasContent, "")
	warning := got.Header().Get(api.WarningHeader)
	if !strings.Contains(got.Body.String(), "vm-100-disk-0") || !strings.Contains(warning, "not responding") {
		t.Errorf("got %v %s", got.Header(), got.Body)
	}
	if got := sendAs(b.srv, access.Root, "GET", nasContent+"?content=backup", ""); got.Code == 200 {
		t.Errorf("a failed listing of backups returns %s", got.Body)
	}
}
