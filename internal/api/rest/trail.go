package rest

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
)

// Recorder adds requests to the cluster's audit trail.
type Recorder interface {
	// RecordRequest must not block.
	RecordRequest(e audit.Entry, began time.Time)
}

// maxRecordedParams bounds the parameters in an entry of the audit trail.
const maxRecordedParams = 50

func requestLine(r *http.Request) string {
	return r.Method + " " + limits.CutMiddle(strings.TrimPrefix(r.URL.Path, api.Prefix), maxLoggedValue)
}

// source returns the client's address or, for root's socket, the node on which the command ran.
func (c *Call) source(r *http.Request) string {
	if c.From != "local" {
		return c.From
	}
	return "local@" + cmp.Or(r.Header.Get(forwardedHeader), c.server.members.LocalName(""))
}

// actor returns the cause of the changes that c makes.
func (c *Call) actor(r *http.Request) audit.Actor {
	a := audit.Actor{From: c.source(r), Request: requestLine(r), Recorded: &c.recorded}
	if c.Caller != nil {
		a.User = c.Caller.ID()
	}
	return a
}

// record adds a request to the audit trail, unless the changes that it has made are there already. Clients without a
// login cannot add entries.
func (c *Call) record(r *http.Request, err error) {
	user := c.auditUser(err)
	if c.LoggedIn != "" {
		user = c.LoggedIn
	}
	if c.server.cfg.Trail == nil || c.route == nil || user == "" || err == nil && c.recorded.Load() &&
		c.LoggedIn == "" {
		return
	}
	e := audit.Entry{User: user, From: c.source(r), Request: requestLine(r), Result: audit.OK, Subjects: c.changed}
	if err != nil {
		e.Result = audit.Failed
		if status := AsError(err).status; status == http.StatusForbidden || status == http.StatusUnauthorized {
			e.Result = audit.Denied
		}
	}
	sid := c.Args["sid"]
	for _, text := range []string{sid[strings.IndexByte(sid, ':')+1:], c.Args["vmid"]} {
		if id, err := model.ParseVMID(text); err == nil {
			e.VMID = id
		}
	}
	// The values of a refused request have not been validated, so any of them may be a misplaced secret.
	if err == nil && c.changed == nil {
		e.Params = c.recordedParams()
	}
	c.server.cfg.Trail.RecordRequest(e, c.began)
}

func (c *Call) recordedParams() map[string]string {
	params := map[string]string{}
	for _, attr := range c.LogAttrs { // the known parameters that are not in the path
		if attr.Key == "hidden" {
			for name := range strings.SplitSeq(attr.Value.String(), ",") {
				params[name] = audit.Hidden
			}
		} else if !c.Args.Has(attr.Key) { // a remark of the handler
			params[attr.Key] = attr.Value.String()
		} else if len(params) < maxRecordedParams {
			params[attr.Key] = audit.Value(attr.Key, c.Args[attr.Key])
		}
	}
	return params
}

// WithOldValues makes the audit trail show the old and new values of a node's own settings, which are not in the store.
// It reads them from the route's path before and after the change. Other routes are returned unchanged.
func WithOldValues(rt Route) Route {
	switch rt.Pattern() {
	case "PUT /nodes/{node}/dns", "PUT /nodes/{node}/time", "POST /nodes/{node}/hosts",
		"PUT /nodes/{node}/network/{iface}", "DELETE /nodes/{node}/network/{iface}":
	default:
		return rt
	}
	next := rt.do
	rt.do = func(ctx context.Context, c *Call) (any, error) {
		name := strings.NewReplacer("{node}", c.Node, "{iface}", c.Args["iface"]).Replace(joinPath(rt.segments))
		read := func() (fields map[string]any) {
			_ = c.ReadAsRoot(ctx, "/"+name, nil, &fields) // a deleted interface has no settings
			return fields
		}
		before := read()
		data, err := next(ctx, c)
		if err == nil {
			c.changed = audit.CompareResponses(name, before, read())
		}
		return data, err
	}
	return rt
}
