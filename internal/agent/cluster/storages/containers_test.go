package storages_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestATemplateIsUploadedListedResolvedAndDeleted(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := n.StorageFor("nas", "vztmpl")
	stores := n.Member.Backend.Storages.(*storages.Service)
	upload := func(name string) error {
		f := storage.File{Content: storage.Template, Name: name}
		return n.Run(n.Member.Backend.Files.Upload(t.Context(), "nas", f, api.Checksum{}, strings.NewReader("archive")))
	}
	const volid = "nas:vztmpl/debian-12_amd64.tar.zst"
	testutil.Must(t, upload("debian-12_amd64.tar.zst"))
	testutil.WantErrorWith(t, upload("debian.zip"), model.ErrInvalid, ".tar.zst")
	list := testutil.Value(stores.Content(t.Context(), "nas"))(t)
	if len(list) != 1 || list[0].ID != volid || list[0].Format != "tzst" || list[0].Content != storage.Template {
		t.Errorf("the storage lists %+v", list)
	}
	set := testutil.Value(stores.Cached())(t)
	if got := testutil.Value(set.TemplateFile(t.Context(), volid))(t); got != filepath.Join(dir,
		"template/cache/debian-12_amd64.tar.zst") {
		t.Errorf("the template is at %s", got)
	}
	for _, other := range []string{"/etc/a.tar", "nas:iso/a.iso", "nas:vztmpl/../../a.tar"} {
		_, err := set.TemplateFile(t.Context(), other)
		testutil.WantErrorWith(t, err, model.ErrInvalid, other)
	}
	_, err := set.Lookup(t.Context(), volid)
	testutil.WantErrorWith(t, err, model.ErrInvalid, "not a disk")
	testutil.WantErrorWith(t, set.Accepts("nas", storage.RootDir), model.ErrInvalid, "--content vztmpl,rootdir")
	testutil.Must(t, n.Run(stores.DeleteVolume(t.Context(), volid)))
	_, err = set.TemplateFile(t.Context(), volid)
	testutil.WantErrorWith(t, err, model.ErrNotFound, volid)
}

func TestAStorageAllocatesOnlyForTheKindOfGuestThatItAllows(t *testing.T) {
	n := agenttest.NewNode(t)
	stores := n.Member.Backend.Storages.(*storages.Service)
	n.Put(model.VM.ConfigKey("n1", 100), "memory: 64\n")
	n.Put(model.CT.ConfigKey("n1", 200), "rootfs: nas:200/vm-200-disk-0.raw\n")
	for content, want := range map[string]map[model.VMID]string{
		"rootdir": {200: "rootdir"}, "images": {100: "images"}, "images,rootdir": {100: "images", 200: "rootdir"},
	} {
		name := strings.ReplaceAll(content, ",", "-")
		n.StorageFor(name, content)
		for _, id := range []model.VMID{100, 200} {
			_, err := stores.AllocateVolume(t.Context(), name, storage.Allocation{VMID: id, Size: 1 << 20})
			if want[id] == "" {
				testutil.WantErrorWith(t, err, model.ErrInvalid, "does not allow content type")
			}
		}
		got := map[model.VMID]string{}
		for _, v := range testutil.Value(stores.Content(t.Context(), name))(t) {
			got[v.VMID] = v.Content
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("content %s: %s", content, diff)
		}
	}
}
