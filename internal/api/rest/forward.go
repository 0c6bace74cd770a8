package rest

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// Localhost stands for the node that answers, as in Proxmox VE.
const Localhost = "localhost"

// forwardedHeader names the node that sent a request on. A request that has it is
// never sent on again, so two nodes that disagree about their names cannot play ping-pong.
const forwardedHeader = "Sauh-Forwarded"

// forwardTimeout is how long a node may take to answer for another, as long as Proxmox VE waits.
const forwardTimeout = 30 * time.Second

// remote says whether node is another node than this one.
func (s *Server) remote(r *http.Request, node string) (string, bool, error) {
	if node == Localhost || s.cfg.Peers == nil && s.cfg.Absent == nil || s.cfg.Peers != nil && node == s.cfg.Peers.LocalNode() {
		return "", false, nil
	}
	if model.ValidateNodeName(node) != nil {
		return "", false, nil // refused with the other parameters
	}
	if s.cfg.Peers == nil {
		// Clients follow the task of a join under the node name that is in its ID.
		if info, err := s.cfg.Cluster.Info(r.Context()); err == nil && info.Node == node {
			return "", false, nil
		}
		return "", false, s.cfg.Absent()
	}
	if by := r.Header.Get(forwardedHeader); by != "" {
		return "", false, Errorf(api.StatusUnreachable,
			"node '%s' sent a request for node '%s' to node '%s'; check for duplicate node addresses",
			by, node, s.members.LocalName(""))
	}
	return node, true, nil
}

// forward lets another node answer, websockets included. That node decides what who may do.
func (s *Server) forward(w http.ResponseWriter, r *http.Request, c *Call, node string, patience time.Duration) error {
	rt, err := s.members.transport(node)
	if err != nil {
		return err
	}
	if r.Header.Get("Upgrade") == "" && patience != NoTimeout {
		ctx, cancel := context.WithTimeout(r.Context(), cmp.Or(patience, forwardTimeout))
		defer cancel()
		r = r.WithContext(ctx)
	}
	w = WithWriteTimeout(w, s.cfg.WriteTimeout)
	body := &lentBody{body: r.Body}
	proxy := &httputil.ReverseProxy{
		Transport: rt,
		Rewrite: func(p *httputil.ProxyRequest) {
			p.Out.URL.Scheme, p.Out.URL.Host, p.Out.Host = "https", node, node
			if p.Out.Body != nil {
				p.Out.Body = body
			}
			p.Out.URL.RawQuery = p.In.URL.RawQuery // the other node judges it
			p.Out.Header.Set(forwardedHeader, s.cfg.Peers.LocalNode())
			p.Out.Header.Set(userHeader, c.Who.ID())
			p.Out.Header.Set(fromHeader, s.cameFrom(r))
			p.Out.Header.Del(sessionHeader)
			if c.session != nil { // so that the other node ends a console with it
				p.Out.Header.Set(sessionHeader, c.session.Encode())
			}
			for _, secret := range []string{"Authorization", "Cookie", csrfHeader} {
				p.Out.Header.Del(secret)
			}
			if wantsExtjs(r) {
				p.Out.Header.Set("Accept-Encoding", "identity")
			}
		},
		ModifyResponse: func(resp *http.Response) error {
			if err := upstreamError(resp); err != nil || !wantsExtjs(r) {
				return err
			}
			return upstreamExtjs(resp)
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			var e *Error
			if !errors.As(err, &e) {
				e = s.unreachable(r, node, err)
			}
			_ = body.Close() // never fails
			s.failFor(w, r, c.Who, e)
		},
		FlushInterval: -1,
	}
	proxy.ServeHTTP(w, r)
	return nil
}

// unreachable says whether a node that does not answer r is known to be off, and what then becomes of the guest that r is about.
func (s *Server) unreachable(r *http.Request, node string, err error) *Error {
	e := Errorf(api.StatusUnreachable, "node '%s' is not responding: %s", node,
		strings.ReplaceAll(err.Error(), "\n", "; "))
	st, err := s.cfg.Cluster.Status(context.WithoutCancel(r.Context()))
	if i := slices.IndexFunc(st.Nodes, func(n api.NodeStatus) bool {
		return n.Name == node
	}); err == nil && i >= 0 && !st.Nodes[i].Online {
		next := "check 'sauh cluster status'"
		kind, _ := guestKind(splitPath(r.URL.Path))
		_, guest, _ := strings.Cut(r.URL.Path, "/"+kind.Type()+"/")
		guest, _, _ = strings.Cut(guest, "/")
		if !st.Quorate {
			next = "see 'sauh cluster recover --help' if most nodes are lost for good, because the cluster has no quorum"
		} else if id, err := model.ParseVMID(guest); err == nil {
			next = fmt.Sprintf("wait if HA manages the guest, or "+
				"recover the guest on another node with '%s failover %s --to NODE'; "+
				"if the node is lost for good, run 'sauh cluster remove %s --force'", kind.Command(), id, node)
		}
		e.message = fmt.Sprintf("node '%s' is offline and not responding; power it on, or %s", node, next)
	}
	e.Kind = api.KindOf(model.ErrUnavailable)
	return e
}

// upstreamError turns another node's refusal into an error of ours, because the
// proxy would drop the phrase of its status line.
func upstreamError(resp *http.Response) error {
	if resp.StatusCode < http.StatusBadRequest {
		return nil
	}
	_, phrase, _ := strings.Cut(resp.Status, " ")
	e := &Error{status: resp.StatusCode, message: phrase, Kind: resp.Header.Get(api.KindHeader)}
	b, err := io.ReadAll(io.LimitReader(resp.Body, MaxBody))
	_ = resp.Body.Close()
	var body struct {
		Message string            `json:"message"`
		Errors  map[string]string `json:"errors"`
	}
	if err != nil || json.Unmarshal(b, &body) != nil {
		return e
	}
	if body.Message != "" {
		e.message = body.Message
	}
	e.errors = body.Errors
	return e
}
