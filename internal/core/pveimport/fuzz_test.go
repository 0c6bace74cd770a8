package pveimport_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/pveimport"
)

// A rewrite reaches every reference and keeps its place, and one that changes no volume changes no byte.
func FuzzRewrite(f *testing.F) {
	f.Add([]byte("#text\nscsi0: size=4G,file=nas:100/vm-100-disk-0.qcow2,format=qcow2\nide2: " +
		"local:iso/a.iso,media=cdrom\n" +
		"cicustom: user=local:snippets/u.yaml\nmp0: /srv,mp=/a\n\n[a]\nvmstate: nas:100/vm-100-state-a.raw\n" +
		"[special:cloudinit]\nide2: a:b\n"))
	f.Add([]byte("cicustom: user="))
	f.Fuzz(func(t *testing.T, file []byte) {
		if got := pveimport.Rewrite(file,
			func(r pveimport.Reference) string { return r.Volume }); string(got) != string(file) {
			t.Errorf("%q became %q", file, got)
		}
		var got, want []string
		rewritten := pveimport.Rewrite(file, func(r pveimport.Reference) string {
			want = append(want, r.Place()+" new:volume")
			return "new:volume"
		})
		for _, r := range pveimport.References(rewritten) {
			got = append(got, r.Place()+" "+r.Volume)
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%q became %q:\n%s", file, rewritten, diff)
		}
	})
}
