package etcd

import (
	"time"
	_ "unsafe" // for go:linkname
)

// probeEvery is how often a member asks each other one twice whether it is there. Each question takes a connection of its own with
// all of TLS's arithmetic, and the answer is for etcd's log alone: who is there is known by heartbeats.
const probeEvery = time.Minute

// proberInterval is a variable of etcd's, which has no setting for it: 4 s, so that the connection is kept where members wait
// longer for each other than PeerSilence.
//
//go:linkname proberInterval go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp.proberInterval
var proberInterval time.Duration //nolint:gochecknoglobals // see above
