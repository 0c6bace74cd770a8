package agent

import (
	"crypto/tls"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/testutil"
)

func TestOnlyBrowsersGetTheShortLivedCertificate(t *testing.T) {
	ca := testutil.Value(certs.NewCA("test", time.Now()))(t)
	self := testutil.Value(ca.Issue("n1", nil, time.Now()))(t)
	dir := t.TempDir()
	files := certs.Files{CA: filepath.Join(dir, "ca"), Cert: filepath.Join(dir, "cert"), Key: filepath.Join(dir, "key")}
	testutil.Must(t, ca.Save(files.CA, files.Key))
	testutil.Must(t, self.Save(files.Cert, files.Key))
	keeper := testutil.Value(certs.Open(files))(t)
	key := testutil.Value(certs.EncodeKey(ca.Key))(t)
	short := testutil.Value(keeper.Browser().Certificate(time.Now(), func() []byte { return key }))(t)
	m := NewMember(Identity{Certs: keeper, Server: keeper.Server()}, slog.Default())
	defer m.Cancel()

	safari := &tls.ClientHelloInfo{CipherSuites: []uint16{0x5a5a, tls.TLS_AES_128_GCM_SHA256}}
	config := testutil.Value(m.configForBrowser(safari))(t)
	if config == nil || !config.Certificates[0].Leaf.Equal(short.Leaf) || config.ClientAuth != m.Server.ClientAuth {
		t.Error("a browser does not get the short-lived certificate with the server's other settings")
	}
	member := &tls.ClientHelloInfo{
		CipherSuites: []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA, tls.TLS_AES_128_GCM_SHA256},
	}
	if testutil.Value(m.configForBrowser(member))(t) != nil ||
		!testutil.Value(m.Server.GetCertificate(member))(t).Leaf.Equal(self.Cert) {
		t.Error("other clients do not get the node's certificate")
	}
}
