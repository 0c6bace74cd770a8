package etcd

import (
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// Should another version of etcd call it otherwise, the variable here would be one of its own, and nothing would change.
func TestTheIntervalOfProbesIsEtcdsOwn(t *testing.T) {
	if want := rafthttp.DefaultConnReadTimeout - time.Second; etcdsInterval != want {
		t.Errorf("etcd's interval between probes is %v, want %v: has it another name?", etcdsInterval, want)
	}
}
