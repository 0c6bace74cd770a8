package rbd

import "testing"

func TestImageFileNameUsesQEMUSyntax(t *testing.T) {
	for want, i := range map[string]image{
		"rbd:rbd/vm-100-disk-0:id=admin:conf=/etc/ceph/ceph.conf": {
			cluster{user: "admin", conf: "/etc/ceph/ceph.conf"}, "rbd", "", "vm-100-disk-0", "",
		},
		`rbd:p/ns/x@one:id=sauh:conf=/a\:b\\c\@d\=e:keyring=/k:mon_host=10.0.0.1\:6789,[\:\:1]\:3300`: {
			cluster{user: "sauh", conf: `/a:b\c@d=e`, keyring: "/k", monHost: "10.0.0.1:6789,[::1]:3300"},
			"p", "ns",
			"x", "one",
		},
	} {
		if got := i.file(); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		if got, ok := parseFile(want); !ok || got != i {
			t.Errorf("%s was read as %+v", want, got)
		}
	}
	for _, file := range []string{"/srv/disk.raw", "rbd:", "rbd:x", "rbd:a/b/c/d"} {
		if got, ok := parseFile(file); ok {
			t.Errorf("%q was read as %+v", file, got)
		}
	}
}
