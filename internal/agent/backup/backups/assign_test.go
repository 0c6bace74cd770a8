package backups_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// contents makes the text of an archive its guest's configuration.
type contents struct{ backup.Engine }

func (contents) Manifest(_ context.Context, at backup.Location, name string) (backup.Manifest, error) {
	text, err := os.ReadFile(filepath.Join(at.Dump, filepath.Base(name)))
	return backup.Manifest{Files: map[string][]byte{backup.VMConfig: text}}, err
}

// wantRelations adopts what it can, and compares the backups' relations: Unassigned, Present or Former.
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

func TestBackupsOfEarlierReleasesAreAssignedOnlyWhereThatIsCertain(t *testing.T) {
	const (
		uuid1      = "smbios1: uuid=11111111-1111-4111-8111-111111111111\n"
		uuid2      = "smbios1: uuid=22222222-2222-4222-8222-222222222222\n"
		mac1, mac2 = "net0: virtio=BC:24:11:00:00:01\n", "net0: virtio=BC:24:11:00:00:02\n"
	)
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
			if tc.earlier == mac1 && tc.guest == mac2 {
				return // no configuration is left to compare them with
			}
			wantRelations(t, n, map[string]string{"PPPP": "F", "UUPP": "UUF", "UUUU": "UUUU"}[tc.want])
		})
	}
}

func TestAnIdentityEndsWhenAnEarlierReleaseReplacesItsGuest(t *testing.T) {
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
