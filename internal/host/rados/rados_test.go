package rados

import (
	"strings"
	"testing"
)

// Package rbd's tests send these requests to a real cluster.
func TestOnlyKnownCommandLinesAreTranslated(t *testing.T) {
	const admin = `{"conf":"","name":"client.admin"} `
	for line, want := range map[string]string{
		"ceph osd blocklist ls":          admin + `{"prefix":"osd blocklist ls"}`,
		"ceph osd down 1 2":              admin + `{"ids":["1","2"],"prefix":"osd down"}`,
		"ceph osd blocklist rm 10.0.0.1": admin + `{"addr":"10.0.0.1","blocklistop":"rm","prefix":"osd blocklist"}`,
		"ceph osd blocklist add 10.0.0.1 60": admin +
			`{"addr":"10.0.0.1","blocklistop":"add","expire":60.0,"prefix":"osd blocklist"}`,
		"ceph --id a --conf /c --format json -m h osd dump": `{"conf":"/c","mon_host":"h","name":"client.a"} ` +
			`{"format":"json","prefix":"osd dump"}`,
		"rbd osd dump":                         "",
		"ceph":                                 "",
		"ceph osd purge 1":                     "",
		"ceph osd dump 7":                      "",
		"ceph --cluster other osd dump":        "",
		"ceph osd down 1 --definitely-dead":    "",
		"ceph osd blocklist add 10.0.0.1 soon": "",
	} {
		got := ""
		if settings, request, ok := translate(strings.Fields(line)); ok {
			got = settings + " " + request
		}
		if got != want {
			t.Errorf("%s:\ngot  %s\nwant %s", line, got, want)
		}
	}
}
