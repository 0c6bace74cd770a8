// Package imagetest serves an image source (a signed index and its images) on loopback, for tests.
package imagetest

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ProtonMail/go-crypto/openpgp"
	"github.com/ProtonMail/go-crypto/openpgp/packet"

	"sauh.dev/sauh/internal/core/catalog"
)

// Publisher serves files, and signs its index.
type Publisher struct {
	*httptest.Server
	// Signer is its private key, and Key the public one.
	Signer *openpgp.Entity
	Key    []byte

	t        testing.TB
	mu       sync.Mutex
	files    map[string]http.HandlerFunc
	requests []string
}

// New starts a publisher that stops with the test.
func New(t testing.TB) *Publisher {
	t.Helper()
	p := &Publisher{t: t, files: map[string]http.HandlerFunc{}}
	var err error
	quick := &packet.Config{Algorithm: packet.PubKeyAlgoEdDSA}
	p.Signer, err = openpgp.NewEntity("Publisher", "", "images@example.org", quick)
	p.must(err)
	var key bytes.Buffer
	p.must(p.Signer.Serialize(&key))
	p.Key, p.Server = key.Bytes(), httptest.NewServer(http.HandlerFunc(p.serve))
	t.Cleanup(p.Close)
	return p
}

func (p *Publisher) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *Publisher) serve(w http.ResponseWriter, r *http.Request) {
	name := strings.TrimPrefix(r.URL.Path, "/")
	p.mu.Lock()
	p.requests = append(p.requests, strings.TrimSpace(name+" "+r.Header.Get("Range")))
	handle := p.files[name]
	p.mu.Unlock()
	if handle == nil {
		handle = http.NotFound
	}
	handle(w, r)
}

// Requests returns the names and ranges that were requested since the last call.
func (p *Publisher) Requests() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := p.requests
	p.requests = nil
	return all
}

// Handle serves a file with a function. nil removes the file.
func (p *Publisher) Handle(name string, handle http.HandlerFunc) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.files[name] = handle
}

// Put serves a file, and returns its checksum.
func (p *Publisher) Put(name, content string) (checksum string) {
	p.Handle(name, func(w http.ResponseWriter, r *http.Request) {
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(content))
	})
	return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(content)))
}

// PutSigned serves a file and its signature.
func (p *Publisher) PutSigned(name, content string) {
	var signature strings.Builder
	p.must(openpgp.ArmoredDetachSign(&signature, p.Signer, strings.NewReader(content), nil))
	p.Put(name+".asc", signature.String())
	p.Put(name, content)
}

// Publish serves a signed index.json, and returns a source named site for it.
func (p *Publisher) Publish(images ...catalog.Image) catalog.Source {
	text, err := json.Marshal(catalog.Index{Images: append([]catalog.Image{}, images...)})
	p.must(err)
	p.PutSigned("index.json", string(text))
	return catalog.Source{Name: "site", Type: catalog.TypeIndex, URL: p.URL + "/index.json", Key: p.Key}
}
