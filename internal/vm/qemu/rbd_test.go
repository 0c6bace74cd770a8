package qemu

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
)

func TestRBDPathIsParsed(t *testing.T) {
	for path, want := range map[string]rbdImage{
		"rbd:vms/vm-100-disk-0": {
			pool: "vms", image: "vm-100-disk-0", user: "admin", conf: "/etc/ceph/ceph.conf",
			keyring: "/etc/ceph/ceph.client.admin.keyring",
		},
		`rbd:v\:ms/one/disk:id=sauh:conf=/c:keyring=/k:mon_host=10.0.0.1\:6789`: {
			pool: "v:ms", namespace: "one", image: "disk", user: "sauh", conf: "/c", keyring: "/k",
			options: []string{"mon_host = 10.0.0.1:6789"},
		},
	} {
		got, err := parseRBD(path)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(want, got, cmp.AllowUnexported(rbdImage{})); diff != "" {
			t.Errorf("%s (-want +got):\n%s", path, diff)
		}
	}
	for _, path := range []string{"rbd:disk", "/srv/disk.raw", "rbd:a/b/c/d"} {
		if _, err := parseRBD(path); err == nil {
			t.Errorf("%q was parsed as an RBD image", path)
		}
	}
}

func TestGuestGetsOnlyItsCephKey(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"conf": "[global]\nfsid = 1\n",
		"ring": "[client.admin]\n\tkey = all==\n[client.sauh]\n\tkey = some==\n\tcaps mon = \"profile rbd\"\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	path := "rbd:vms/disk:id=sauh:conf=" + dir + "/conf:keyring=" + dir + "/ring"
	parts := nodes(Disk{ID: "virtio0", Path: path, Format: "raw", Direct: true})
	h := &inheritedFiles{user: 1234}
	defer h.close()
	args, err := h.rewrite(t.Context(), argv(parts))
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(strings.Join(args, " "), "==") || strings.Contains(args[1], dir) ||
		!strings.Contains(args[1], `"conf":"/proc/self/fd/3"`) {
		t.Errorf("arguments %q", args)
	}
	got := make([]byte, 200)
	n, _ := h.files[0].ReadAt(got, 0)
	if want := "[global]\nfsid = 1\n\n[global]\n\n[client.sauh]\nkey = some==\n"; string(got[:n]) != want {
		t.Errorf("the guest reads %q, want %q", got[:n], want)
	}
	h = &inheritedFiles{user: 1234}
	if _, err := h.rewrite(t.Context(),
		argv(nodes(Disk{
			ID: "virtio0", Path: strings.Replace(path, "id=sauh", "id=other", 1),
		}))); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("a user without a key: got %v", err)
	}
}

func TestNFSImageIsOpenedAsRoot(t *testing.T) {
	part := nodes(Disk{
		ID: "virtio0", Path: "nfs://10.0.0.9/srv/vms/images/100/a%20b.raw?uid=0&gid=0", Format: "raw", Direct: true,
	})[0]
	got := strings.Join(argv([]Part{part}), " ")
	want := `{"driver":"nfs","node-name":"file-virtio0","server":{"type":"inet","host":"10.0.0.9"},` +
		`"path":"/srv/vms/images/100/a b.raw","user":0,"group":0,`
	if !strings.Contains(got, want) {
		t.Errorf("got %s\nwant %s", got, want)
	}
	for _, path := range []string{"nfs://", "nfs:///srv/x", "/srv/nfs://x"} {
		if a, err := nfsFile(path); err == nil {
			t.Errorf("%q was parsed as %v", path, a)
		}
	}
}

func TestAGuestGetsAKeyForItsImageInsteadOfTheAdminKey(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"conf": "[global]\n", "ring": "[client.admin]\n\tkey = all==\n",
		"rbd": "#!/bin/sh\necho '{\"id\":\"1a2b\"}'\n", "ceph": "#!/bin/sh\necho '[{\"key\":\"one==\"}]'\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	for _, user := range []string{"admin", "sauh.node.n1"} {
		path := "rbd:vms/disk:id=" + user + ":conf=" + dir + "/conf:keyring=" + dir + "/ring"
		h := &inheritedFiles{user: 1234}
		t.Cleanup(h.close)
		args, err := h.rewrite(t.Context(), argv(nodes(Disk{ID: "virtio0", Path: path, Format: "raw"})))
		if err != nil {
			t.Fatal(err)
		}
		got := make([]byte, 200)
		n, _ := h.files[0].ReadAt(got, 0)
		want := "[global]\n\n[global]\n\n[client.sauh.disk.1a2b." + user + "]\nkey = one==\n"
		if string(got[:n]) != want || !strings.Contains(args[1], `"user":"sauh.disk.1a2b.`+user+`"`) {
			t.Errorf("the guest reads %q, want %q; arguments %q", got[:n], want, args)
		}
	}
}
