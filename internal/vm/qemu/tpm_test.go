package qemu

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// withTPM is a guest whose TPM has its state in a file of 4 MiB with a comma in its name.
func (b testbed) withTPM(t *testing.T, id model.VMID) Spec {
	t.Helper()
	if _, err := exec.LookPath(TPMEmulator); err != nil {
		t.Skip("needs the package swtpm")
	}
	path := filepath.Join(b.runDir, "a,state.raw")
	if err := os.WriteFile(path, make([]byte, TPMStateSize), 0o600); err != nil {
		t.Fatal(err)
	}
	s := b.spec(id)
	s.Disks = append(s.Disks, Disk{
		ID: tpmState, Volume: "nas:100/a,state.raw", Path: path, Format: storage.Raw, TPM: "v2.0",
	})
	return s
}

// emulator is the process of a guest's TPM.
func emulator(t *testing.T, p *Process) int {
	t.Helper()
	pids, err := sys.Cgroup(p.Facts().Cgroup).Procs()
	if err != nil {
		t.Fatal(err)
	}
	for _, pid := range pids {
		if name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)); err == nil &&
			strings.TrimSpace(string(name)) == TPMEmulator {
			return pid
		}
	}
	t.Fatalf("no TPM in the guest's cgroup, only %v", pids)
	return 0
}

func TestTPMStartsAndStopsWithGuest(t *testing.T) {
	b := newTestbed(t)
	s := b.withTPM(t, 100)
	p := b.start(t, s)
	var models []struct {
		Model string `json:"model"`
	}
	if err := p.Execute(t.Context(), "query-tpm", nil, &models); err != nil || len(models) != 1 ||
		models[0].Model != "tpm-tis" {
		t.Errorf("the guest has the TPMs %v: %v", models, err)
	}
	var st unix.Stat_t
	if err := unix.Stat(fmt.Sprintf("/proc/%d", emulator(t, p)), &st); err != nil || st.Uid != s.User {
		t.Errorf("its TPM runs as %d, %v", st.Uid, err)
	}
	// swtpm truncates the file
	if state, err := os.ReadFile(s.Disks[1].Path); err != nil || len(bytes.Trim(state, "\x00")) == 0 {
		t.Errorf("its state is %d empty bytes: %v", len(state), err)
	}

	other := b.spec(101)
	other.Disks = s.Disks[1:]
	_, err := Start(t.Context(), other, b.group(101))
	wantKind(t, err, storage.ErrInUse, "tpmstate0 of guest 101 is in use")
	b.wantNothingLeft(t, 101)

	_ = p.Close()
	adopted := b.adopt(t, 100)
	if err := adopted.Quit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if populated, err := sys.Cgroup(adopted.Facts().Cgroup).Populated(); err != nil || populated {
		t.Errorf("processes remain after the guest exited: %t %v", populated, err)
	}
	if err := adopted.Cleanup(); err != nil {
		t.Error(err)
	}
	again := b.start(t, s) // with the existing state
	if err := again.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitDone(t, again)
	if err := again.Cleanup(); err != nil {
		t.Error(err)
	}
	b.wantNothingLeft(t, 100)
}

func TestATPMDoesNotOverwriteOtherData(t *testing.T) {
	b := newTestbed(t)
	s := b.withTPM(t, 100)
	data := bytes.Repeat([]byte("data"), 1<<18)
	if err := os.WriteFile(s.Disks[1].Path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := Start(t.Context(), s, b.group(100))
	wantKind(t, err, model.ErrInvalid, "other data than a TPM state")
	if got, err := os.ReadFile(s.Disks[1].Path); !bytes.Equal(got, data) {
		t.Errorf("the volume now has %d bytes: %v", len(got), err)
	}
	b.wantNothingLeft(t, 100)
}

func TestOnlyTheTPMOpensItsState(t *testing.T) {
	g, err := pveconf.ParseGuest(
		[]byte("machine: pc-i440fx-9.2\ntpmstate0: nas:100/vm-100-disk-1.raw,size=4M,version=v2.0\n"),
	)
	if err != nil {
		t.Fatal(err)
	}
	s, err := FromConfig(t.Context(), 100, g, "/run/sauh/qemu", TCG, node1{})
	if err != nil {
		t.Fatal(err)
	}
	args := strings.Join(Argv(s), " ")
	if want := "-chardev socket,id=tpm-socket -tpmdev emulator,id=tpm,chardev=tpm-socket -device tpm-tis,id=tpm0," +
		"tpmdev=tpm"; !strings.Contains(args, want) {
		t.Errorf("the arguments lack the TPM: %s", args)
	}
	if strings.Contains(args, "vm-100-disk-1") {
		t.Errorf("QEMU opens the TPM's state: %s", args)
	}
	there, err := Relocate(t.Context(), s, "/run/sauh/qemu", TCG, node1{})
	if err != nil || !strings.Contains(strings.Join(Argv(there), " "), "-tpmdev emulator") {
		t.Errorf("the guest arrives without its TPM: %v", err)
	}

	g, err = pveconf.ParseGuest([]byte("tpmstate0: nas:100/vm-100-disk-1.qcow2,version=v2.0\n"))
	if err != nil {
		t.Fatal(err)
	}
	_, err = FromConfig(t.Context(), 100, g, "/run/sauh/qemu", TCG, node1{})
	wantKind(t, err, model.ErrInvalid, "the TPM state must be raw")
}
