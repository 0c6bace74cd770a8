package etcd

import (
	"crypto/tls"
	"net"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

func TestThePeerPortWaitsForAnOldSocketButNotForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // nothing here blocks on the network
		old := testutil.Value(net.Listen("tcp", "127.0.0.1:0"))(t)
		p, address := &peerPort{tls: &tls.Config{}}, url.URL{Host: old.Addr().String()}
		if _, err := p.listen(address); err == nil {
			t.Fatal("the member listens on a port that stays in use")
		}
		time.AfterFunc(portReleaseTimeout/2, func() { old.Close() })
		testutil.Value(p.listen(address))(t).Close()
	})
}
