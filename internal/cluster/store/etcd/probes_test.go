package etcd

import (
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// If another version of etcd renamed the variable, the linkname would silently have no effect.
func TestProbeIntervalMatchesEtcd(t *testing.T) {
	if want := rafthttp.DefaultConnReadTimeout - time.Second; etcdInterval != want {
		t.Errorf("etcd's probe interval is %v, want %v: was the field renamed?", etcdInterval, want)
	}
}
