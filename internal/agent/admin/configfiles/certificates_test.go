package configfiles_test

import (
	"context"
	"crypto/tls"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const chainFile, keyFile = "nodes/n1/pveproxy-ssl.pem", "nodes/n1/pveproxy-ssl.key"

// certificateNode returns a node with a cluster certificate, and a function that tells which name it serves.
func certificateNode(t *testing.T) (n *agenttest.Node, serves func(name string) bool) {
	n = agenttest.NewNode(t)
	own := testutil.Value(certs.LoadCustom(filepath.Join(t.TempDir(), "own.pem"),
		testutil.Value(certs.SelfSigned("n1", nil, time.Now()))(t).Cert))(t)
	own.DropFiles, n.Member.ConfigFiles.Certificate = n.Member.CustomCert.DropFiles, own
	return n, func(name string) bool {
		return testutil.Value(own.For(&tls.ClientHelloInfo{ServerName: name}))(t) != nil
	}
}

func pairFor(t *testing.T, name string) (chain, key string) { return pairIssuedAt(t, name, time.Now()) }

func pairIssuedAt(t *testing.T, name string, at time.Time) (chain, key string) {
	chain, key = filepath.Join(t.TempDir(), "chain"), filepath.Join(t.TempDir(), "key")
	ca := testutil.Value(certs.NewCA("other", at))(t)
	testutil.Must(t, testutil.Value(ca.Issue(name, nil, at))(t).Save(chain, key))
	return string(testutil.Value(os.ReadFile(chain))(t)), string(testutil.Value(os.ReadFile(key))(t))
}

func TestACertificateThatIsCopiedToTheNodesDirectoryIsServed(t *testing.T) {
	n, serves := certificateNode(t)
	files := n.Member.ConfigFiles
	chain, key := pairFor(t, "a.example")
	testutil.Must(t, write(n, keyFile, key))
	testutil.Must(t, write(n, chainFile, strings.ReplaceAll(chain, "\n", "\r\n")))
	if !serves("a.example") || len(files.Warnings(chainFile)) > 0 {
		t.Fatalf("it is not served: %q", files.Warnings(chainFile))
	}
	chain, key = pairFor(t, "b.example")
	testutil.Must(t, write(n, chainFile, chain))
	if got := strings.Join(files.Warnings(chainFile), ""); !serves("a.example") ||
		!strings.Contains(got, "not served") {
		t.Errorf("between the two copies, the old certificate is gone, or the warning is %q", got)
	}

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { files.Run(ctx) })
	defer wg.Wait()
	defer cancel()
	n.Put(model.ConfigPrefix+keyFile, key) // as another node does
	testutil.Eventually(t, "the renewed certificate is served", func() bool { return serves("b.example") })
	testutil.Must(t, files.Delete(t.Context(), chainFile, configfs.Any))
	if serves("b.example") {
		t.Error("the deleted certificate is served")
	}
}

func TestAnUploadReplacesTheCertificateFilesAndIsReadThroughThem(t *testing.T) {
	n, serves := certificateNode(t)
	files := n.Member.ConfigFiles
	chain, key := pairFor(t, "a.example")
	testutil.Must(t, write(n, chainFile, chain))
	testutil.Must(t, write(n, keyFile, key))
	uploaded, uploadedKey := pairFor(t, "b.example")
	if files.Certificate.Set([]byte(uploaded), []byte(key)) == nil || n.Get(model.ConfigPrefix+keyFile) != key {
		t.Fatal("an upload with the wrong key has an effect")
	}
	testutil.Must(t, files.Certificate.Set([]byte(uploaded), []byte(uploadedKey)))
	if !serves("b.example") || n.Get(model.ConfigPrefix+chainFile)+n.Get(model.ConfigPrefix+keyFile) != "" ||
		string(files.Provided(chainFile)) != uploaded {
		t.Errorf("after the upload, the file has %q", files.Provided(chainFile))
	}
	testutil.Value(tls.X509KeyPair(files.Provided(chainFile), files.Provided(keyFile)))(t)
	testutil.Must(t, files.Delete(t.Context(), chainFile, configfs.Any))
	if serves("b.example") || files.Provided(keyFile) != nil {
		t.Error("the deleted certificate is served")
	}
}

func TestLeftoverFilesReplaceOnlyAnOlderCertificate(t *testing.T) {
	n, serves := certificateNode(t)
	files, now := n.Member.ConfigFiles, time.Now()
	ordered, orderedKey := pairIssuedAt(t, "ordered.example", now.AddDate(0, 0, -1))
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	for want, issued := range map[string]time.Time{
		"expired": now.AddDate(-50, 0, 0), "not newer": now.AddDate(0, 0, -2), "": now,
	} {
		testutil.Must(t, files.Certificate.SetFromACME([]byte(ordered+orderedKey)))
		chain, key := pairIssuedAt(t, "left.example", issued)
		n.Put(model.ConfigPrefix+chainFile, chain)
		n.Put(model.ConfigPrefix+keyFile, key)
		files.Run(stopped)
		got, replaced := strings.Join(files.Warnings(chainFile), ""), want == ""
		if serves("left.example") != replaced || files.Certificate.IsFromACME() == replaced ||
			!strings.Contains(got, want) || (got == "") != replaced {
			t.Errorf("%q: served is %v, and the warning is %q", want, serves("left.example"), got)
		}
	}
}

func TestFilesThatAreUnlinkedAndWrittenReplaceAnUploadEvenIfOlder(t *testing.T) {
	n, serves := certificateNode(t)
	files := n.Member.ConfigFiles
	uploaded, uploadedKey := pairFor(t, "a.example")
	testutil.Must(t, files.Certificate.Set([]byte(uploaded), []byte(uploadedKey)))
	chain, key := pairIssuedAt(t, "b.example", time.Now().AddDate(0, 0, -1))
	testutil.Must(t, write(n, chainFile, chain))
	testutil.Must(t, files.Delete(t.Context(), keyFile, configfs.Any))
	testutil.Must(t, write(n, keyFile, key))
	if !serves("b.example") {
		t.Fatalf("the chain's file has %q", n.Get(model.ConfigPrefix+chainFile))
	}
	testutil.Must(t, files.Certificate.Set([]byte(uploaded), []byte(uploadedKey)))
	testutil.Must(t, write(n, chainFile, chain))
	testutil.Must(t, write(n, keyFile, key))
	if !serves("b.example") {
		t.Errorf("without the unlink, the warnings are %q", files.Warnings(chainFile))
	}
}

func TestProxmoxVEsOtherCredentialFilesAreReadOnlyOrReported(t *testing.T) {
	n := agenttest.NewNode(t)
	files := n.Member.ConfigFiles
	n.Put(model.ConfigPrefix+"priv/sauh-ca.pem", "the CA")
	if got := string(files.Provided("pve-root-ca.pem")); got != "the CA" {
		t.Errorf("pve-root-ca.pem has %q", got)
	}
	testutil.WantErrorWith(t, files.Delete(t.Context(), "pve-root-ca.pem", configfs.Any), configfs.ErrImmutable,
		"managed")
	for file := range strings.FieldsSeq("pve-root-ca.pem nodes/n1/pve-ssl.pem nodes/n2/pve-ssl.key " +
		"priv/authorized_keys priv/known_hosts priv/storage/nas.pw priv/ceph/rbd.keyring ha/crm_commands") {
		testutil.Must(t, write(n, file, "text\n"))
		if got := files.Warnings(file); len(got) != 1 || !strings.Contains(got[0], "no effect") {
			t.Errorf("%s: %q", file, got)
		}
	}
}

func TestALineAppendedToAVMsFileSetsItsOption(t *testing.T) {
	n := agenttest.NewNode(t)
	const snapshot = "\n[old]\nmemory: 32\nsnaptime: 1\n"
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "memory: 64\n"+snapshot)
	testutil.Must(t, write(n, conf100, n.Get(key)+"memory: 128\nonboot: 1\n"))
	if got := n.Get(key); got != "memory: 128\nonboot: 1\n"+snapshot {
		t.Errorf("the file has\n%s", got)
	}
}
