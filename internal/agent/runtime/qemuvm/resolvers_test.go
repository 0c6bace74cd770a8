package qemuvm

import (
	"fmt"
	"testing"
	"testing/fstest"
)

func TestGuestsDoNotGetHostLocalResolvers(t *testing.T) {
	for conf, want := range map[string]string{
		"nameserver 10.0.0.1\nsearch example.org\n":                         "[10.0.0.1] example.org",
		"nameserver ::1\nnameserver fe80::1%eth0\nnameserver 10.0.0.1\n":    "[10.0.0.1] ",
		"nameserver 127.0.0.53\noptions edns0\nsearch .\n":                  "[10.0.0.9] ",
		"nameserver 127.0.0.53\nnameserver 0.0.0.0\nsearch example.org x\n": "[10.0.0.9] example.org",
	} {
		n := guestResolvers(fstest.MapFS{
			"etc/resolv.conf":                 {Data: []byte(conf)},
			"run/systemd/resolve/resolv.conf": {Data: []byte("nameserver 10.0.0.9\n")},
		})
		if got := fmt.Sprintf("%v %s", n.NameServers, n.SearchDomain); got != want {
			t.Errorf("%q: got %q, want %q", conf, got, want)
		}
	}
}
