package pveconf_test

import (
	"errors"
	"maps"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

// A container's file is printed byte for byte, and is read back after a change with that change and no other.
func FuzzParseContainer(f *testing.F) {
	f.Add([]byte("#text\narch: amd64\nfeatures: nesting=1,mount=nfs;cifs\nrootfs: local:100/vm-100-disk-0.raw," +
		"size=1G\n" +
		"mp0: /srv,mp=/a,ro=1\nnet0: name=eth0,bridge=vmbr0,ip=192.0.2.2/24,gw=192.0.2.1,ip6=auto\ndev0: " +
		"/dev/null,mode=0660\n" +
		"lxc.idmap: u 0 100000 65536\n\n[a]\nmemory: 64\nsnaptime: 1\n\n[pve:pending]\nswap: 0\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		g, err := pveconf.ParseContainer(text)
		if err != nil {
			if !errors.Is(err, model.ErrInvalid) {
				t.Errorf("got %v, want ErrInvalid", err)
			}
			return
		}
		if got := string(g.Bytes()); got != string(text) {
			t.Fatalf("%q is printed as %q", text, got)
		}
		want, raw := maps.Clone(g.Values()), g.Container().Raw
		want["memory"] = "777"
		testutil.Must(t, g.Set("memory", "777"))
		again, err := pveconf.ParseContainer(g.Bytes())
		if err != nil {
			t.Fatalf("%q became %q: %v", text, g.Bytes(), err)
		}
		if diff := cmp.Diff(want, again.Values()) + cmp.Diff(raw, again.Container().Raw); diff != "" {
			t.Errorf("%q became %q:\n%s", text, g.Bytes(), diff)
		}
	})
}
