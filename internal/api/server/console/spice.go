package console

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// spicePort is the first SPICE port of Proxmox VE. Viewers need a port, but nothing listens on it.
	spicePort = 61000
	// maxChannels bounds the open connections of one ticket. A viewer opens four: main, display, inputs and cursor.
	maxChannels = 16
	// maxGuestChannels bounds those of all tickets of a guest. QEMU keeps only the newest viewer.
	maxGuestChannels = 4 * maxChannels
	// viewerPrefix replaces [api.Prefix] in a request for a connection file.
	viewerPrefix = "/api2/spiceconfig"
)

// SPICE issues tickets for SPICE displays, and is the HTTP proxy through which viewers reach them.
type SPICE struct {
	accounts   api.Access
	displays   api.SPICE
	peers      api.Peers
	checkOwner rest.OwnerCheck
	timeouts   Timeouts

	mu       sync.Mutex
	sessions map[access.SPICETarget]*spiceSession
	channels map[model.VMID]int
}

// spiceSession is what the guest's node remembers of a ticket. The ticket travels unencrypted, so it names no user.
type spiceSession struct {
	call        *rest.Call
	certificate tls.Certificate
	issued      time.Time
	channels    int // guarded by SPICE.mu
}

// NewSPICE returns the SPICE handler. Serve both its Routes and Wrap.
func NewSPICE(
	accounts api.Access, displays api.SPICE, peers api.Peers, checkOwner rest.OwnerCheck, timeouts Timeouts,
) *SPICE {
	return &SPICE{
		accounts: accounts, displays: displays, peers: peers, checkOwner: checkOwner, timeouts: timeouts,
		sessions: map[access.SPICETarget]*spiceSession{}, channels: map[model.VMID]int{},
	}
}

// Routes returns the routes that s serves.
func (s *SPICE) Routes() []rest.Route {
	return []rest.Route{
		rest.AllowReadOnly(rest.OnNode("POST /nodes/{node}/qemu/{vmid}/spiceproxy", s.spiceProxy, rest.Text("proxy"))),
	}
}

// Wrap adds what is not a route to the API handler next: CONNECT, and spiceproxy below /api2/spiceconfig.
func (s *SPICE) Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		path, wantsFile := strings.CutPrefix(r.URL.Path, viewerPrefix+"/nodes/")
		switch {
		case r.Method == http.MethodConnect:
			s.connect(w, r)
		case r.Method == http.MethodPost && wantsFile && strings.HasSuffix(path, "/spiceproxy"):
			r = r.Clone(r.Context())
			r.URL.Path, r.URL.RawPath = api.Prefix+"/nodes/"+path, ""
			serveViewerFile(w, r, next)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func (s *SPICE) spiceProxy(ctx context.Context, c *rest.Call) (any, error) {
	id, err := s.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := reauthorize(c); err != nil { // records the credential, so that the session's channels only read c
		return nil, err
	}
	keys, err := rest.SigningKeys(ctx, s.accounts)
	if err != nil {
		return nil, err
	}
	password := rand.Text()
	display, err := s.displays.SetSPICEPassword(ctx, id, password, access.SPICELifetime)
	if err != nil {
		return nil, err
	}
	target := access.SPICETarget{Node: c.Node, VMID: id, Session: strings.ToLower(rand.Text())}
	now := time.Now()
	s.remember(target, &spiceSession{call: c, certificate: display.Certificate, issued: now})

	chain, subject := display.Certificate.Certificate, display.Certificate.Leaf.Subject
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: chain[len(chain)-1]})
	return api.SPICEConfig{
		Type: "spice", Title: fmt.Sprintf("VM %d - %s", id, display.GuestName),
		Host: keys.SPICETicket(target, now), TLSPort: spicePort, Password: password,
		Proxy: "http://" + net.JoinHostPort(cmp.Or(c.Args["proxy"], display.ProxyHost), display.ProxyPort),
		// The host is not a name in the certificate, so viewers compare the subject instead.
		HostSubject:    fmt.Sprintf("O=%s,CN=%s", strings.Join(subject.Organization, ",O="), subject.CommonName),
		CA:             strings.ReplaceAll(string(ca), "\n", `\n`),
		DeleteThisFile: 1, SecureAttention: "Ctrl+Alt+Ins", ToggleFullscreen: "Shift+F11", ReleaseCursor: "Ctrl+Alt+R",
	}, nil
}

// remember adds a session, and drops those whose tickets have expired.
func (s *SPICE) remember(target access.SPICETarget, session *spiceSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.sessions, func(_ access.SPICETarget, old *spiceSession) bool {
		return session.issued.Sub(old.issued) > access.SPICELifetime
	})
	s.sessions[target] = session
}

// admit counts a channel of the target's session. It returns nil if the session is unknown or has no channels left.
func (s *SPICE) admit(target access.SPICETarget) *spiceSession {
	s.mu.Lock()
	defer s.mu.Unlock()
	session := s.sessions[target]
	if session == nil || session.channels >= maxChannels || s.channels[target.VMID] >= maxGuestChannels {
		return nil
	}
	session.channels++
	s.channels[target.VMID]++
	return session
}

// release reverses admit.
func (s *SPICE) release(target access.SPICETarget, session *spiceSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	session.channels--
	if s.channels[target.VMID]--; s.channels[target.VMID] == 0 {
		delete(s.channels, target.VMID)
	}
}

// serveViewerFile sends the response of next as a connection file. Errors keep their form.
func serveViewerFile(w http.ResponseWriter, r *http.Request, next http.Handler) {
	held := &bufferedResponse{ResponseWriter: w}
	next.ServeHTTP(held, r)
	body := held.body.Bytes()
	if len(body) == 0 && held.status == 0 {
		return // an error, which was written to the connection itself
	}
	var response struct{ Data *api.SPICEConfig }
	if json.Unmarshal(body, &response) == nil && response.Data != nil {
		body = response.Data.File()
		w.Header().Set("Content-Type", "application/x-virt-viewer;charset=UTF-8")
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	}
	w.WriteHeader(cmp.Or(held.status, http.StatusOK))
	_, _ = w.Write(body) // an error means that the client has gone
}

// bufferedResponse keeps the status and the body of a response instead of sending them.
type bufferedResponse struct {
	http.ResponseWriter
	status int
	body   bytes.Buffer
}

func (h *bufferedResponse) WriteHeader(status int)      { h.status = status }
func (h *bufferedResponse) Write(p []byte) (int, error) { return h.body.Write(p) }
func (h *bufferedResponse) Flush()                      {}
func (h *bufferedResponse) Unwrap() http.ResponseWriter { return h.ResponseWriter }
