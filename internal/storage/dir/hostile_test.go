package dir

import (
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Whatever its name, a volume or file is in the directory for its content type and belongs to the guest in its name.
func FuzzNames(f *testing.F) {
	for _, name := range []string{
		"100/vm-100-disk-0.qcow2", "100/base-100-disk-0.raw/101/vm-101-disk-0.qcow2", "iso/debian.iso",
		"iso/../../images/100/vm-100-disk-0.iso", "import/a.ova", "iso/..%2fa.iso",
		"100/vm-100-../../../etc/shadow.raw", "../100/vm-100-disk-0.raw", "import/\x00a.raw", "iso/-a.iso",
		"0100/vm-0100-disk-0.raw", "100/vm-100-disk-0.raw\n",
	} {
		f.Add(name)
	}
	l := Layout{Config{Name: "nas", Path: "/srv/nas"}}
	f.Fuzz(func(t *testing.T, name string) {
		if path, v, err := l.Parse("nas:" + name); err == nil {
			below := map[string]string{
				storage.Images: "/srv/nas/images/" + v.VMID.String() + "/", storage.ISO: "/srv/nas/template/iso/",
				storage.Import: "/srv/nas/import/",
			}[v.Content]
			file, ok := strings.CutPrefix(path, below)
			if below == "" || !ok || file == "" || strings.ContainsAny(file, "/\x00\n") ||
				filepath.Clean(path) != path || file == ".." {
				t.Errorf("%q is %s (%+v)", name, path, v)
			}
		}
		for _, content := range []string{storage.ISO, storage.Import, "snippets", ""} {
			if path, _, err := l.NewFile(storage.File{Content: content, Name: name}); err == nil &&
				filepath.Base(path) != name {
				t.Errorf("a file called %q would be %s", name, path)
			}
		}
		if name, id, err := storage.SplitBlock("nas", "nas:"+name); err == nil &&
			(strings.ContainsAny(name, "/ ,@\n") || strings.HasPrefix(name, "-") ||
				!strings.Contains(name, "-"+id.String()+"-") || id < model.MinVMID) {
			t.Errorf("%q is the device %q of guest %s", name, name, id)
		}
	})
}
