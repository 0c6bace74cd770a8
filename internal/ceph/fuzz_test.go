package ceph_test

import (
	"bytes"
	"testing"

	"sauh.dev/sauh/internal/ceph"
)

// No output of Ceph causes a panic, and a page of its log is within the log and the limit.
func FuzzOutput(f *testing.F) {
	f.Add([]byte(`{"nodes": [{"id": -1, "name": "default", "type": "root", "children": [-2]}, ` +
		`{"id": -2, "name": "n1", "type": "host", "children": [0]}, {"id": 0, "name": "osd.0", "type": "osd", ` +
		`"status": "up"}]}`))
	f.Add([]byte(`{"health": {"status": "HEALTH_WARN", "checks": {"OSD_DOWN": {"summary": {"message": "m"}}}}, ` +
		`"flags": "noout", ` +
		`"pg_stats": [{"pgid": "1.0", "state": "active", "acting": [0]}]}`))
	f.Add(
		[]byte("[global]\n\tfsid = a\n\tmon host = [v2:192.0.2.1:3300,v1:192.0.2.1:6789]\n" +
			"\tpublic_network = 192.0.2.0/24\n"),
	)
	f.Add([]byte("a [INF] b\nc [WRN] d\ne [ERR] f\ng\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		_ = ceph.ParseShared(text)
		_, _ = ceph.ParseStatus(text)
		_, _ = ceph.ParseTree(text)
		_, _ = ceph.ParseFlags(text)
		_, _ = ceph.ParsePGs([]byte(`{"pg_num": 1}`), text)
		_, _ = ceph.FormatLog(text)
		page, err := ceph.ReadLog(bytes.NewReader(text), ceph.LogQuery{Level: "warn", Limit: 2, Tail: true})
		if err == nil && (len(page.Lines) != min(2, page.Total) || page.First+len(page.Lines) != page.Total+1) {
			t.Errorf("got %+v", page)
		}
	})
}
