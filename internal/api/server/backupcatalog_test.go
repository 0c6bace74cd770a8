package server_test

import (
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
)

const (
	nasContent  = "/nodes/n1/storage/nas/content"
	nasPrune    = "/nodes/n1/storage/nas/prunebackups"
	backupOf100 = nasContent + "/nas:backup/vzdump-qemu-100-b.vma.zst"
)

func TestBackupsRequireTheStorageOrTheirGuest(t *testing.T) {
	b := newContainerBench()
	b.f.AddBackups()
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
		}
	}
	b.grant(t, []string{space, guest})
	for _, line := range []string{"DELETE " + nasPrune, "DELETE " + nasContent + "/nas:100/vm-100-disk-0.qcow2"} {
		b.want(t, "joe@pve", line, "Datastore.Allocate", "only the guest")
	}
	for _, path := range []string{nasContent + "?content=backup", nasPrune} {
		got := sendAs(b.srv, "joe@pve", "GET", path, "").Body.String()
		if strings.Count(got, `"vmid":100`) != 3 || strings.Count(got, `"volid"`) != 3 {
			t.Errorf("the guest's user sees %s", got)
		}
	}
}

func TestConfigurationBackupsAndRepositoryLocationsAreOnlyForRoot(t *testing.T) {
	b := newContainerBench()
	b.f.AddBackups()
	b.grant(t, []string{""})
	const config = nasContent + "/nas:backup/config"
	for _, line := range []string{
		"GET " + config, "PUT " + config + " notes=x", "DELETE " + config, "DELETE " + nasPrune + "?type=config",
		"POST /storage storage=vault&type=kopia&backend=s3",
		"PUT /storage/nas endpoint=s3.invalid", "PUT /storage/nas password=x", "PUT /storage/nas new-password=x",
	} {
		b.want(t, "joe@pve", line, "root", "an administrator")
		b.want(t, access.Root, line, "", "root")
	}
	for _, path := range []string{nasContent, nasPrune} {
		for user, want := range map[string]bool{"joe@pve": false, access.Root: true} {
			if got := sendAs(b.srv, user, "GET", path, "").Body.String(); strings.Contains(got, "backup/config") != want {
				t.Errorf("%s sees %s", user, got)
			}
		}
	}
}

func TestFailingBackupsDoNotHideOtherContent(t *testing.T) {
	b := newContainerBench()
	b.f.AddBackups()
	b.grant(t, nil)
	b.f.Fail["BackupCatalog.List"] = errors.New("not responding")
	got := sendAs(b.srv, access.Root, "GET", nasContent, "")
	warning := got.Header().Get(api.WarningHeader)
	if !strings.Contains(got.Body.String(), "vm-100-disk-0") || !strings.Contains(warning, "not responding") {
		t.Errorf("got %v %s", got.Header(), got.Body)
	}
	if got := sendAs(b.srv, access.Root, "GET", nasContent+"?content=backup", ""); got.Code == 200 {
		t.Errorf("a failed listing of backups returns %s", got.Body)
	}
}
