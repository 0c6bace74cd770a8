// Package notify serves the notification targets and matchers of Proxmox VE's /cluster/notifications, and the state of
// their deliveries. No response contains a password, a token or the value of a secret.
package notify

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/core/pveconf"
)

const base = "/cluster/notifications"

// Handler serves the notification routes.
type Handler struct {
	notifications api.Notifications
	cluster       api.Cluster
	replications  api.Replications
	backups       api.BackupJobs
}

// New returns a handler that uses the given dependencies.
func New(
	notifications api.Notifications, cluster api.Cluster, replications api.Replications, backups api.BackupJobs,
) *Handler {
	return &Handler{notifications: notifications, cluster: cluster, replications: replications, backups: backups}
}

// Routes returns the routes that h serves.
func (h *Handler) Routes() []rest.Route {
	return slices.Concat(
		[]rest.Route{
			rest.Handle("GET "+base, rest.Index(base)),
			rest.Handle("GET "+base+"/endpoints", rest.Index(base+"/endpoints")),
			rest.Handle("GET "+base+"/targets", h.targets),
			rest.AllowReadOnly(rest.Handle("POST "+base+"/targets/{name}/test", h.test)),
			rest.Handle("GET "+base+"/matcher-fields", fields),
			rest.Handle("GET "+base+"/matcher-field-values", h.fieldValues),
			rest.Handle("GET /sauh/notifications", func(context.Context, *rest.Call) (any, error) {
				return h.notifications.NotificationStatus(), nil
			}),
		},
		h.entryRoutes(notify.TypeWebhook), h.entryRoutes(notify.TypeSMTP), h.entryRoutes(notify.TypeGotify),
		h.entryRoutes(notify.TypeSendmail), h.entryRoutes(notify.TypeMatcher),
	)
}

// entries serves the targets of one type, or the matchers.
type entries struct {
	api.Notifications
	typ string
}

func (h *Handler) entryRoutes(typ string) []rest.Route {
	path, e := api.NotificationPath(typ), entries{h.notifications, typ}
	routes := []rest.Route{
		rest.Handle("GET "+path, e.list),
		rest.Handle("GET "+path+"/{name}", e.get),
		rest.Handle("DELETE "+path+"/{name}", e.remove),
	}
	var params []rest.Param
	for _, k := range notify.Keys(typ) {
		p := rest.Text(k.Name)
		switch {
		case k.List:
			p = rest.List(k.Name)
		case k.Bool:
			p = rest.Flag(k.Name)
		case k.Name == "comment":
			p = rest.Comment()
		}
		if k.Secret || slices.Contains([]string{"url", "header", "body"}, k.Name) {
			p = rest.Secret(p)
		}
		params = append(params, p)
	}
	return append(routes,
		rest.Handle("POST "+path, e.add, append(slices.Clone(params), rest.Required(rest.Text("name")))...),
		rest.Handle("PUT "+path+"/{name}", e.update,
			append(params, rest.NoSchema(rest.List("delete")), rest.Text("digest"))...),
	)
}

// row lists only the known settings that are not secret, and the names of a webhook's secrets.
func row(e notify.Entry) rest.Object {
	o := rest.Object{"name": e.Name, "origin": e.Origin}
	for _, k := range notify.Keys(e.Type) {
		values := e.Values[k.Name]
		switch {
		case len(values) == 0:
		case k.Name == "secret":
			names := []string{}
			for _, v := range values {
				if p, err := notify.ParsePair(k.Name, v); err == nil {
					names = append(names, notify.Pair{Name: p.Name}.String())
				}
			}
			o[k.Name] = names
		case k.Secret:
		case k.List:
			o[k.Name] = values
		case k.Bool:
			o[k.Name] = rest.Bit(e.Bool(k.Name))
		case k.Name == "port":
			o[k.Name], _ = strconv.Atoi(values[0]) // the notification status reports an invalid number
		default:
			o[k.Name] = values[0]
		}
	}
	return o
}

func (e entries) list(context.Context, *rest.Call) (any, error) {
	c, err := e.NotificationConfig()
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, entry := range c.Entries() {
		if entry.Type == e.typ {
			out = append(out, row(entry))
		}
	}
	return out, nil
}

func (e entries) get(_ context.Context, call *rest.Call) (any, error) {
	c, err := e.NotificationConfig()
	if err != nil {
		return nil, err
	}
	entry, err := c.Entry(e.typ, call.Args["name"])
	if err != nil {
		return nil, notFound(err)
	}
	o := row(entry)
	o["digest"] = c.Digest
	return o, nil
}

// notFound gives a missing entry the status 404, which this part of the Proxmox VE API uses.
func notFound(err error) error {
	if !errors.Is(err, model.ErrNotFound) {
		return err
	}
	out := rest.Errorf(http.StatusNotFound, "%v", err)
	out.Kind = api.KindOf(err)
	return out
}

func (e entries) requested(a rest.Args) notify.Entry {
	entry := notify.Entry{Type: e.typ, Name: a["name"], Values: map[string][]string{}}
	for _, k := range notify.Keys(e.typ) {
		switch {
		case !a.Has(k.Name):
		case k.List:
			entry.Values[k.Name] = a.List(k.Name)
		default:
			entry.Values[k.Name] = []string{a[k.Name]}
		}
	}
	return entry
}

// edit applies change, and warns about what has no effect in the entry afterwards.
func (e entries) edit(ctx context.Context, call *rest.Call, change func(*notify.Config) error) error {
	var warnings []string
	err := e.EditNotifications(ctx, call.Args["digest"], func(c *notify.Config) error {
		err := change(c)
		entry, _ := c.Entry(e.typ, call.Args["name"]) // it exists unless the change failed
		warnings = entry.Warnings()
		return err
	})
	for _, text := range warnings {
		call.Warn("%s", text)
	}
	return err
}

func (e entries) add(ctx context.Context, call *rest.Call) (any, error) {
	return nil, e.edit(ctx, call, func(c *notify.Config) error { return c.Add(e.requested(call.Args)) })
}

func (e entries) update(ctx context.Context, call *rest.Call) (any, error) {
	del := pveconf.SplitList(strings.Join(call.Args.List("delete"), ","))
	return nil, notFound(e.edit(ctx, call, func(c *notify.Config) error {
		return c.Update(e.requested(call.Args), del)
	}))
}

func (e entries) remove(ctx context.Context, call *rest.Call) (any, error) {
	name, stays := call.Args["name"], false
	err := e.EditNotifications(ctx, "", func(c *notify.Config) error {
		err := c.Remove(e.typ, name)
		_, missing := c.Entry(e.typ, name)
		stays = missing == nil
		return err
	})
	if stays {
		call.Warn("%s is built in, so it stays with its default settings", name)
	}
	return nil, notFound(err)
}

func (h *Handler) targets(context.Context, *rest.Call) (any, error) {
	c, err := h.notifications.NotificationConfig()
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, e := range c.Entries() {
		if e.Type != notify.TypeMatcher {
			o := rest.Object{"name": e.Name, "type": e.Type, "origin": e.Origin, "disable": rest.Bit(e.Bool("disable"))}
			rest.SetNonEmpty(o, "comment", e.Get("comment"))
			out = append(out, o)
		}
	}
	return out, nil
}

func (h *Handler) test(ctx context.Context, c *rest.Call) (any, error) {
	return nil, notFound(h.notifications.TestTarget(ctx, c.Args["name"]))
}

func fields(context.Context, *rest.Call) (any, error) {
	var out []rest.Object
	for _, name := range notify.Fields() {
		out = append(out, rest.Object{"name": name})
	}
	return out, nil
}

func (h *Handler) fieldValues(ctx context.Context, c *rest.Call) (any, error) {
	var out []rest.Object
	add := func(field, value, comment string) {
		o := rest.Object{"field": field, "value": value}
		rest.SetNonEmpty(o, "comment", comment)
		out = append(out, o)
	}
	for _, typ := range notify.Types() {
		add(notify.FieldType, typ, "")
	}
	st, err := h.cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	for _, n := range st.Nodes {
		add(notify.FieldHostname, n.Name, "")
	}
	jobs, _, err := h.replications.Replications(ctx)
	if err != nil {
		return nil, err
	}
	for _, job := range jobs {
		if c.Caller.On("/vms/" + job.Guest.String())["VM.Audit"] {
			add(notify.FieldJob, job.ID, job.Values["comment"])
		}
	}
	if c.Caller.Has("/", "Sys.Audit") {
		backups, _ := h.backups.BackupJobs() // an unreadable file has no jobs to suggest
		for _, job := range backups {
			add(notify.FieldJob, job.ID, job.Values["comment"])
		}
	}
	for _, p := range doctor.Problems() {
		if p.Severity == doctor.Error && p.Code != doctor.GuestTwice || p.Code == doctor.HAUnprotected {
			add(notify.FieldCode, string(p.Code), "")
		}
	}
	return out, nil
}
