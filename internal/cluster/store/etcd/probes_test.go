package etcd

import (
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// If another version of etcd renamed the variable, the linkname would silently have no effect.
func TestTheIntervalOfProbesIsEtcdsOwn(t *testing.T) {
	if want := rafthttp.DefaultConnReadTimeout - time.Second; etcdsInterval != want {
		t.Errorf("etcd's interval between probes is %v, want %v: has it another name?", etcdsInterval, want)
	}
}
