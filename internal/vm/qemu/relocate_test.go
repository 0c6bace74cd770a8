package qemu

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// node2 finds the same volumes as node1 at another place, where O_DIRECT does not work.
type node2 struct{ node1 }

func (node2) Attach(ctx context.Context, volid string) (storage.Attachment, error) {
	a, err := node1{}.Attach(ctx, volid)
	a.Path = strings.Replace(a.Path, "/srv/nas", "/mnt/fuse", 1)
	return a, err
}

func runningSpec(t *testing.T) Spec {
	t.Helper()
	s, err := fromText(t, `cores: 2
machine: pc-i440fx-9.2
memory: 256
net0: virtio=bc:24:11:00:00:01,bridge=vmbr0
serial1: socket
virtio0: nas:100/vm-100-disk-0.raw
`)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestRelocateKeepsGuestHardware(t *testing.T) {
	s := runningSpec(t)
	got, err := Relocate(t.Context(), s, "/run/two", KVM, node2{})
	if err != nil {
		t.Fatal(err)
	}
	want := runningSpec(t)
	want.RunDir, want.Incoming, want.Paused = "/run/two", true, true
	want.Disks[0].Path, want.Disks[0].Direct = "/mnt/fuse/images/100/vm-100-disk-0.raw", false
	want.Disks[0].DefaultAIO = aioThreads
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(runningSpec(t), s); diff != "" {
		t.Errorf("the source's Spec was modified: %s", diff)
	}
}

func TestRelocateRejectsLocalResources(t *testing.T) {
	for want, change := range map[string]func(*Spec){
		"kvm: the guest is running with KVM, which is not available on the " +
			"target node": func(s *Spec) { s.Accel = KVM },
		"virtio0 uses the local file /dev/sdb, " +
			"which is not on a storage": func(s *Spec) { s.Disks[0].Volume = "/dev/sdb" },
		"virtio0: volume local:100/x.raw does " +
			"not exist": func(s *Spec) { s.Disks[0].Volume = "local:100/x.raw" },
		"serial1 uses /dev/ttyS0, a local device of the guest's " +
			"current node": func(s *Spec) { s.Serials[1] = "/dev/ttyS0" },
		"the guest is running with machine type pc-i440fx-11.0: machine: this node's QEMU does not support " +
			"machine type": func(s *Spec) { s.Machine = "pc-i440fx-11.0" },
	} {
		s := runningSpec(t)
		change(&s)
		_, err := Relocate(t.Context(), s, "/run/two", TCG, node1{})
		known := errors.Is(err, model.ErrUnavailable) || errors.Is(err, model.ErrNotFound) ||
			errors.Is(err, model.ErrInvalid)
		if err == nil || !known || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%v\nwant %s", err, want)
		}
	}
}

// nfsResolver opens every volume with QEMU's NFS client.
type nfsResolver struct {
	node1
	format storage.Format
}

func (n nfsResolver) Attach(context.Context, string) (storage.Attachment, error) {
	return storage.Attachment{
		Kind: storage.KindClient, Path: "nfs://10.0.0.9/vms/disk?uid=0&gid=0", Format: n.format,
	}, nil
}

func TestRelocateSetsStaleLengthOnlyForWritableQCOW2OnNFS(t *testing.T) {
	for name, tt := range map[string]struct {
		resolver       Resolver
		readOnly, want bool
	}{
		"qcow2":     {resolver: nfsResolver{format: storage.QCOW2}, want: true},
		"read-only": {resolver: nfsResolver{format: storage.QCOW2}, readOnly: true},
		"raw":       {resolver: nfsResolver{format: storage.Raw}},
		"mounted":   {resolver: node2{}},
	} {
		s := runningSpec(t)
		s.Disks[0].ReadOnly, s.Disks[0].StaleLength = tt.readOnly, !tt.want
		got, err := Relocate(t.Context(), s, "/run/two", KVM, tt.resolver)
		if err != nil || got.Disks[0].StaleLength != tt.want {
			t.Errorf("%s: got %+v, %v", name, got.Disks, err)
		}
	}
}
