package agent

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// An image of a CD that one guest could write would be what others install from.
func TestTheImageOfACDBecomesNoDisk(t *testing.T) {
	n := newNode(t)
	dir := filepath.Join(n.storage("nas", "\tshared 1\n"), "template", "iso")
	must(t, os.MkdirAll(dir, 0o755))
	must(t, os.WriteFile(filepath.Join(dir, "a.iso"), make([]byte, 1<<20), 0o644))
	key := model.GuestConfigKey("n1", 100)
	const cd = "ide2: nas:iso/a.iso,media=cdrom\n"
	n.put(key, cd)
	for _, disk := range []string{"scsi0", "ide2", "ide3", "efidisk0", "tpmstate0", "virtio0"} {
		err := n.set("", "", disk, "nas:iso/a.iso,size=1M")
		if !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), "other guests read") {
			t.Errorf("%s: %v", disk, err)
		}
		if err := n.create(200, disk, "nas:iso/a.iso"); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("a new guest with it as %s: %v", disk, err)
		}
	}
	if got := n.get(key); got != cd {
		t.Errorf("the file is\n%s", got)
	}
	must(t, n.set("", "", "ide3", "nas:iso/a.iso,media=cdrom"))
}

func TestNobodyMakesAGuestsFileLong(t *testing.T) {
	n := newNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.put(key, "cores: 1\n")
	keys := strings.Repeat("ssh-ed25519%20AAAA%0A", 10_000)
	const want = "the configuration of guest 100 would have 205 KiB with its snapshots, and 128 is the limit: delete snapshots, or shorten texts and keys"
	refused(t, n.set("", "", "sshkeys", keys), model.ErrInvalid, want)
	if err := n.create(200, "sshkeys", keys); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a new guest: %v", err)
	}
	n.put(key, "cores: 1\nsshkeys: "+keys+"\n") // as one that was imported
	must(t, n.set("", "sshkeys", "cores", "2"))
}

func TestOneChangedFileOfWhoMayDoWhatIsWrittenAlone(t *testing.T) {
	n := newNode(t)
	must(t, n.m.roles.Access.ChangeBook(t.Context(), func(b *access.Book) error {
		b.Passwords["joe"] = "x"
		return b.AddUser("joe@pve", access.User{Enabled: true}, nil)
	}))
	var wrote []string
	n.st.onTxn(func(txn store.Txn) error {
		for _, op := range txn.Then {
			wrote = append(wrote, op.Key)
		}
		return nil
	})
	must(t, n.m.roles.Access.ChangeBook(t.Context(), func(b *access.Book) error { return b.AddGroup("ops", "") }))
	if len(wrote) != 1 || wrote[0] != "config/user.cfg" {
		t.Errorf("written: %q", wrote)
	}
}
