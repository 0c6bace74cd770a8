package redfish_test

import (
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"sauh.dev/sauh/internal/ha/fence/redfish"
)

func TestRedirectsToTheFinalSlashAreFollowed(t *testing.T) {
	for _, status := range []int{http.StatusMovedPermanently, http.StatusPermanentRedirect} {
		for _, session := range []bool{false, true} {
			r := newRig(t)
			r.cfg.Session = session
			r.cfg.Address, r.cfg.Fingerprint = serve(t, func(w http.ResponseWriter, req *http.Request) {
				path, ok := strings.CutSuffix(req.URL.Path, "/")
				if !ok {
					http.Redirect(w, req, "https://"+req.Host+path+"/", status)
					return
				}
				req.URL.Path = path
				r.bmc.ServeHTTP(w, req)
			})
			err := redfish.New(r.cfg).PowerOff(t.Context(), anyUUID)
			if err != nil || r.machine.Commands() != 1 || r.bmc.Sessions() != 0 {
				t.Errorf("%d, session %v: %v, %d commands, %d sessions", status, session, err, r.machine.Commands(),
					r.bmc.Sessions())
			}
		}
	}
}

func TestRedirectsToAnotherOriginAndLoopsAreNotFollowed(t *testing.T) {
	var requests atomic.Int32
	elsewhere, _ := serve(t, func(http.ResponseWriter, *http.Request) { requests.Add(100) })
	for location, want := range map[string]int32{"https://" + elsewhere + "/redfish/v1/Systems/": 1, "/loop": 4} {
		requests.Store(0)
		address, pin := serve(t, func(w http.ResponseWriter, req *http.Request) {
			requests.Add(1)
			http.Redirect(w, req, location, http.StatusPermanentRedirect)
		})
		_, err := redfish.New(redfish.Config{Address: address, Fingerprint: pin, Now: now}).Status(t.Context())
		if err == nil || requests.Load() != want {
			t.Errorf("%s: %v after %d requests", location, err, requests.Load())
		}
	}
}

func TestRSAKeyExchangeIsOptIn(t *testing.T) {
	r := newRig(t)
	old := httptest.NewUnstartedServer(r.bmc)
	old.Config.ErrorLog = log.New(io.Discard, "", 0)
	old.TLS = &tls.Config{MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_RSA_WITH_AES_256_CBC_SHA}}
	old.StartTLS()
	defer old.Close()
	r.cfg.Address, r.cfg.Fingerprint = old.Listener.Addr().String(), fmt.Sprintf("%x",
		sha256.Sum256(old.Certificate().Raw))
	if _, err := redfish.New(r.cfg).Status(t.Context()); err == nil || !strings.Contains(err.Error(), "tls to legacy") {
		t.Errorf("by default: %v", err)
	}
	r.cfg.LegacyTLS = true
	if got, err := redfish.New(r.cfg).Status(t.Context()); err != nil || got.UUID != uuid {
		t.Errorf("with tls=legacy: %+v, %v", got, err)
	}
}
