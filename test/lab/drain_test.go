//go:build lab

package labtest

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qemu"
)

// CD returns what the guest reads from its CD.
func (g *guest) CD() string {
	g.r.t.Helper()
	var cd []byte
	g.r.Eventually(fmt.Sprintf("guest %s reads its CD", g.id), waitTimeout, func() error {
		return g.fetch("/cd", func(body io.Reader) (err error) { cd, err = io.ReadAll(body); return err })
	})
	return string(cd)
}

// TPM returns the guest's TPM state from the NAS. There must be exactly one state volume.
func (g *guest) TPM() string {
	g.r.t.Helper()
	files, _ := filepath.Glob(filepath.Join(g.r.NAS(), "images", g.id.String(), "*")) // the pattern is valid
	var states []string
	for _, file := range files {
		if info, err := os.Stat(file); err != nil || info.Size() > qemu.TPMStateSize {
			continue
		}
		state, err := os.ReadFile(file)
		if err != nil {
			g.r.t.Fatal(err)
		}
		states = append(states, string(state))
	}
	if len(states) != 1 || strings.Trim(states[0], "\x00") == "" {
		g.r.t.Fatalf("guest %s has %d TPM state volumes among %q", g.id, len(states), files)
	}
	return states[0]
}

func TestDrainedNodeStaysEmptyWhileGuestsAreCreated(t *testing.T) {
	r := open(t)
	r.ownStorage()
	configured := r.Guest(103)
	configured.params = map[string]string{
		"scsihw": "virtio-scsi-pci", "scsi9": "own:cloudinit", "ciuser": "ann", "tpmstate0": "nas:1,version=v2.0",
	}
	guests := []*guest{r.Guest(102).On("n2"), configured.On("n1")}
	cd, tpm := configured.CD(), configured.TPM()
	if !strings.Contains(cd, "user: ann") {
		t.Fatalf("guest 103 reads %q", cd)
	}
	r.Must("n1", "vm set 103 --set ciuser=bob") // pending until the next start
	configured.Migrate("n1", "n2", true)
	configured.WithHA()
	boots := map[model.VMID]string{}
	for _, g := range guests {
		boots[g.id] = g.MustRespond(waitTimeout).BootID
	}
	r.Must("n1", "vm disk move 102 virtio0 --delete --storage own") // migrates with the guest
	begin := time.Now()
	upid, err := r.API("n1").DrainNode(r.ctx(waitTimeout), "n2", api.DrainOptions{Parallel: 2})
	if err != nil {
		t.Fatal(err)
	}
	r.Must("n3", "vm create 104 --memory 64 --virtio0 nas:0.01 --start")
	if err := r.API("n1").WaitTask(r.ctx(waitTimeout), upid, func(line string) { t.Log(line) }, nil); err != nil {
		t.Fatal(err)
	}
	t.Logf("drained after %v", time.Since(begin).Round(time.Millisecond))
	for _, g := range guests {
		row, err := g.Find()
		if err != nil || row.Node == "n2" || row.Status != "running" {
			t.Errorf("guest %s: %+v, %v", g.id, row, err)
		}
		if now := g.MustRespond(waitTimeout).BootID; now != boots[g.id] {
			t.Errorf("guest %s was restarted", g.id)
		}
	}
	configured.On("n1")
	if now := configured.CD(); now != cd {
		t.Errorf("guest 103 reads %d bytes after its migrations, want %d as before", len(now), len(cd))
	}
	if configured.TPM() != tpm {
		t.Error("the TPM state of guest 103 changed during its migrations")
	}
	for _, n := range r.names[1:] {
		if left := r.Shell(n, "find /var/lib/vz -name 'vm-103-*'"); left != "" {
			t.Errorf("guest 103 left volumes on %s: %s", n, left)
		}
	}
	r.Must("n1", "ha maintenance off n2")
	r.Refused("n1", fmt.Sprintf("node drain %s", "n9"), "n9")
}
