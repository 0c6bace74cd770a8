package dir_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
)

// storageWithBases returns a storage with a raw and a qcow2 base of guest 101, and a secret file outside of it.
func storageWithBases(t *testing.T) (d *dir.Driver, images, secret string) {
	t.Helper()
	at := t.TempDir()
	d, images, secret = open(t, dir.Config{Name: "nas", Path: at}), filepath.Join(at, "images"),
		filepath.Join(at, "node.key")
	write(t, secret, []byte(strings.Repeat("the key of the node", 4096)))
	for _, sub := range []string{"100", "101"} {
		if err := os.MkdirAll(filepath.Join(images, sub), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	qemuImg(t, "create", "-q", "-f", "raw", filepath.Join(images, "101/base-101-disk-0.raw"), "1M")
	qemuImg(t, "create", "-q", "-f", "qcow2", filepath.Join(images, "101/base-101-disk-1.qcow2"), "1M")
	return d, images, secret
}

// The headers of guests' images and of uploaded images are untrusted. The files that they name are opened by qemu-img,
// as root, or by another QEMU.
func TestImageReferringToOtherFilesIsRejected(t *testing.T) {
	raw, qcow2 := "../101/base-101-disk-0.raw", "../101/base-101-disk-1.qcow2"
	for name, make := range map[string]func(t *testing.T, images, image, secret string){
		"as its data file": func(t *testing.T, _, image, secret string) {
			qemuImg(t, "create", "-q", "-f", "qcow2", "-o", "data_file="+secret+",data_file_raw=on", image, "1M")
		},
		"as its backing file": func(t *testing.T, _, image, secret string) {
			qemuImg(t, "create", "-q", "-f", "qcow2", "-u", "-F", "raw", "-b", secret, image, "1M")
		},
		"by an address": func(t *testing.T, _, image, _ string) {
			qemuImg(t, "create", "-q", "-f", "qcow2", "-u", "-F", "raw", "-b", "nbd://192.0.2.1/x", image, "1M")
		},
		"by JSON": func(t *testing.T, _, image, secret string) {
			qemuImg(t, "create", "-q", "-f", "qcow2", "-u", "-F", "raw",
				"-b", `json:{"driver":"raw","file":{"driver":"file","filename":"`+secret+`"}}`, image, "1M")
		},
		"behind the directory of a base": func(t *testing.T, _, image, _ string) {
			qemuImg(t, "create", "-q", "-f", "qcow2", "-u", "-F", "raw", "-b", "../101/../../node.key", image, "1M")
		},
		"in a raw base that is declared as qcow2": func(t *testing.T, images, image, secret string) {
			inner := filepath.Join(images, "101/base-101-disk-0.raw")
			qemuImg(t, "create", "-q", "-f", "qcow2", "-u", "-F", "raw", "-b", secret, inner, "1M")
			qemuImg(t, "create", "-q", "-f", "qcow2", "-u", "-F", "qcow2", "-b", raw, image, "1M")
		},
		"in a raw base whose format is probed": func(t *testing.T, images, image, secret string) {
			inner := filepath.Join(images, "101/base-101-disk-0.raw")
			qemuImg(t, "create", "-q", "-f", "qcow2", "-u", "-F", "raw", "-b", secret, inner, "1M")
			qemuImg(t, "create", "-q", "-f", "qcow2", "-u", "-F", "raw", "-b", raw, image, "1M")
			hideBackingFormat(t, image)
		},
		"in the header of its base": func(t *testing.T, images, image, secret string) {
			qemuImg(t, "create", "-q", "-f", "qcow2", "-o", "data_file="+secret+",data_file_raw=on",
				filepath.Join(images, "101/base-101-disk-1.qcow2"), "1M")
			qemuImg(t, "create", "-q", "-f", "qcow2", "-u", "-F", "qcow2", "-b", qcow2, image, "1M")
		},
		"by a symlink in place of a base": func(t *testing.T, images, image, secret string) {
			if err := os.Symlink(secret, filepath.Join(images, "101/base-101-disk-7.raw")); err != nil {
				t.Fatal(err)
			}
			qemuImg(t, "create", "-q", "-f", "qcow2", "-u", "-F", "raw", "-b", "../101/base-101-disk-7.raw", image,
				"1M")
		},
		"in a file shorter than a header": func(t *testing.T, _, image, _ string) {
			qemuImg(t, "create", "-q", "-f", "qcow2", "-o", "compat=0.10", "-u", "-F", "raw", "-b", "/k", image, "1M")
			head, err := os.ReadFile(image)
			if err != nil {
				t.Fatal(err)
			}
			copy(head[8:], []byte{0, 0, 0, 0, 0, 0, 0, 72, 0, 0, 0, 2})
			copy(head[72:], "/k")
			write(t, image, head[:74])
		},
	} {
		t.Run(name, func(t *testing.T) {
			d, images, secret := storageWithBases(t)
			const id = "nas:100/vm-100-disk-0.qcow2"
			make(t, images, filepath.Join(images, "100/vm-100-disk-0.qcow2"), secret)
			before, _ := os.ReadFile(secret)
			_, opened := d.Attach(t.Context(), id)
			_, _, copied := d.Source(t.Context(), id, "")
			_, listed := d.Snapshots(t.Context(), id)
			_, based := d.MakeBase(t.Context(), id)
			for what, err := range map[string]error{
				"opened by QEMU": opened, "copied": copied, "queried for its snapshots": listed,
				"converted to a base": based,
				"kept as it is":       d.Snapshot(t.Context(), id, "one"),
				"resized":             d.Resize(t.Context(), id, 2*units.MiB, false),
			} {
				if !errors.Is(err, storage.ErrUnavailable) {
					t.Errorf("it was %s: %v", what, err)
				}
			}
			if after, _ := os.ReadFile(secret); string(after) != string(before) {
				t.Error("the referenced file was written")
			}
		})
	}
}

// hideBackingFormat changes the type of a qcow2 header's backing format extension to an unknown one.
func hideBackingFormat(t *testing.T, image string) {
	t.Helper()
	b, err := os.ReadFile(image)
	if err != nil {
		t.Fatal(err)
	}
	at := strings.Index(string(b), "\xe2\x79\x2a\xca")
	if at < 0 {
		t.Fatal("the image names no format")
	}
	b[at] = 0x11
	write(t, image, b)
}

func TestClonesOfBasesAreOpened(t *testing.T) {
	testutil.NeedRoot(t)
	d, images, _ := storageWithBases(t)
	one, err := d.Clone(t.Context(), "nas:101/base-101-disk-0.raw", storage.Allocation{VMID: 100})
	if err != nil {
		t.Fatal(err)
	}
	base, err := d.MakeBase(t.Context(), one.ID)
	if err != nil {
		t.Fatal(err)
	}
	two, err := d.Clone(t.Context(), base.ID, storage.Allocation{VMID: 102})
	if err != nil {
		t.Fatal(err)
	}
	old := filepath.Join(images, "100/vm-100-disk-8.qcow2") // as older Proxmox VE versions created them
	qemuImg(t, "create", "-q", "-f", "qcow2", "-F", "qcow2", "-b", "../101/base-101-disk-1.qcow2", old)
	hideBackingFormat(t, old)
	for _, id := range []string{two.ID, base.ID, "nas:101/base-101-disk-1.qcow2/100/vm-100-disk-8.qcow2"} {
		if _, err := d.Attach(t.Context(), id); err != nil {
			t.Error(err)
		}
		if _, _, err := d.Source(t.Context(), id, ""); err != nil {
			t.Error(err)
		}
	}
	qemuImg(t, "create", "-q", "-f", "qcow2", "-F", "raw", "-b", "../101/base-101-disk-0.raw", old)
	hideBackingFormat(t, old)
	_, err = d.Attach(t.Context(), "nas:100/vm-100-disk-8.qcow2")
	if err == nil ||
		!strings.Contains(err.Error(), "qemu-img rebase -u -f qcow2 -F raw -b ../101/base-101-disk-0.raw "+old) {
		t.Errorf("a clone that does not declare its base as raw: %v", err)
	}
}

func TestACopyIgnoresAHeaderThatChangesAfterItsCheck(t *testing.T) {
	for _, reference := range []string{"backing file", "data file"} {
		root := t.TempDir()
		d := open(t, dir.Config{Name: "nas", Path: root})
		v := testutil.Value(d.Allocate(t.Context(), storage.Allocation{
			VMID: 100, Format: storage.QCOW2, Size: units.MiB,
		}))(t)
		src, release, err := d.Source(t.Context(), v.ID, "")
		testutil.Must(t, err)
		defer release()

		// The target's guest has another disk, beside which the copy is written.
		other, data := filepath.Join(root, "images/101/vm-101-disk-0.raw"), bytes.Repeat([]byte("x"), 1<<20)
		testutil.Must(t, os.MkdirAll(filepath.Dir(other), 0o755))
		if reference == "data file" {
			if err := sys.StartWithLandlock(exec.Command("/nonexistent")); errors.Is(err, errors.ErrUnsupported) {
				t.Skip("needs Landlock")
			}
			qemuImg(t, "create", "-q", "-f", "qcow2", "-o", "data_file_raw=on,data_file="+other, src.File, "1M")
		} else {
			src.Files = append(src.Files, root) // as without Landlock
			qemuImg(t, "rebase", "-u", "-f", "qcow2", "-F", "raw", "-b", other, src.File)
		}
		write(t, other, data)
		created, err := d.Copy(t.Context(), storage.Allocation{VMID: 101, Format: storage.Raw}, src)
		if err == nil {
			image, _ := d.Attach(t.Context(), created.ID)
			if bytes.Equal(testutil.Value(os.ReadFile(image.Path))(t), data) {
				t.Errorf("the copy has the content of the %s", reference)
			}
		} else if reference == "backing file" {
			t.Error(err)
		}
	}
}

func TestImportImageCannotBeUsedAsDisk(t *testing.T) {
	d := open(t, dir.Config{Name: "nas", Path: t.TempDir(), Content: []string{storage.Import}})
	v, err := d.ReceiveFile(t.Context(), storage.File{Content: storage.Import, Name: "vm-1-cloudinit.qcow2"},
		strings.NewReader("QFI\xfb"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.Attach(t.Context(), v.ID); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("QEMU may open the image: %v", err)
	}
	if _, _, err := d.Source(t.Context(), v.ID, ""); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("the image may be copied unchanged: %v", err)
	}
}

func TestStreamWithTrailingDataIsRejected(t *testing.T) {
	d := open(t, dir.Config{Name: "nas", Path: t.TempDir()})
	var wire bytes.Buffer // an LVM stream starts with the image's size and the length of its name, 0
	if err := binary.Write(&wire, binary.BigEndian, [4]int64{units.MiB, 0, units.MiB, 0}); err != nil {
		t.Fatal(err)
	}
	if v, err := d.Receive(t.Context(), storage.Allocation{VMID: 100, Format: storage.Raw},
		&wire); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("got %+v, %v", v, err)
	}
	if left, err := d.List(t.Context()); err != nil || len(left) > 0 {
		t.Errorf("volumes: %v, %v", left, err)
	}
}
