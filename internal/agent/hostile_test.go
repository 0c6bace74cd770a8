package agent_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// A guest must not be able to write to a CD image from which others install.
func TestCDImageCannotBecomeDisk(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := filepath.Join(n.Storage("nas", "\tshared 1\n"), "template", "iso")
	testutil.Must(t, os.MkdirAll(dir, 0o755))
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "a.iso"), make([]byte, 1<<20), 0o644))
	key := model.GuestConfigKey("n1", 100)
	const cd = "ide2: nas:iso/a.iso,media=cdrom\n"
	n.Put(key, cd)
	for _, disk := range []string{"scsi0", "ide2", "ide3", "efidisk0", "tpmstate0", "virtio0"} {
		err := n.Set("", "", disk, "nas:iso/a.iso,size=1M")
		if !errors.Is(err, model.ErrInvalid) ||
			!strings.Contains(err.Error(), "is a shared image and cannot be attached as a writable disk") {
			t.Errorf("%s: %v", disk, err)
		}
		if err := n.Create(200, disk, "nas:iso/a.iso"); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("a new guest with it as %s: %v", disk, err)
		}
	}
	if got := n.Get(key); got != cd {
		t.Errorf("the file is\n%s", got)
	}
	testutil.Must(t, n.Set("", "", "ide3", "nas:iso/a.iso,media=cdrom"))
}

func TestGuestConfigSizeIsLimited(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "cores: 1\n")
	keys := strings.Repeat("%23%20just%20words%0A", 10_000)
	const want = "the configuration of guest 100 would be 205 KiB including snapshots, over the limit of 128 KiB; " +
		"delete snapshots, or shorten descriptions and keys"
	testutil.WantError(t, n.Set("", "", "sshkeys", keys), model.ErrInvalid, want)
	if err := n.Create(200, "sshkeys", keys); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a new guest: %v", err)
	}
	n.Put(key, "cores: 1\nsshkeys: "+keys+"\n") // as in an imported configuration
	testutil.Must(t, n.Set("", "sshkeys", "cores", "2"))
}

func TestOnlyChangedAccessFileIsWritten(t *testing.T) {
	n := agenttest.NewNode(t)
	testutil.Must(t, n.Member.Backend.Access.UpdateAccessDB(t.Context(), func(b *access.Database) error {
		b.Passwords["joe"] = "x"
		return b.AddUser("joe@pve", access.User{Enabled: true}, nil)
	}))
	var wrote []string
	n.Store.OnTxn(func(txn store.Txn) error {
		for _, op := range txn.Then {
			wrote = append(wrote, op.Key)
		}
		return nil
	})
	testutil.Must(t, n.Member.Backend.Access.UpdateAccessDB(t.Context(), func(b *access.Database) error {
		return b.AddGroup("ops", "")
	}))
	if len(wrote) != 1 || wrote[0] != "config/user.cfg" {
		t.Errorf("written: %q", wrote)
	}
}
