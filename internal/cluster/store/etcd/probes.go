package etcd

import (
	"time"
	_ "unsafe" // for go:linkname
)

// probeEvery is how often etcd sends its two health probes to each peer. Each probe costs a TLS handshake, and the
// result only goes to etcd's log: Raft heartbeats detect failures.
const probeEvery = time.Minute

// proberInterval is a variable of etcd for which there is no setting. Its default of 4 s keeps the connection open only
// with idle timeouts longer than PeerTimeout.
//
//go:linkname proberInterval go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp.proberInterval
var proberInterval time.Duration //nolint:gochecknoglobals // see above
