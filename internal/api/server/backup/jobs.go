package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
)

// maxJobID is the longest ID that the schema accepts in a job's path.
const maxJobID = 50

// Jobs serves the backup jobs and the defaults of backup runs.
type Jobs struct{ jobs api.BackupJobs }

// NewJobs returns the handler of backup jobs.
func NewJobs(jobs api.BackupJobs) *Jobs { return &Jobs{jobs} }

// Routes returns the routes that h serves.
func (h *Jobs) Routes() []rest.Route {
	settings := append(optionParams(), rest.Text("node"), rest.Text("schedule"), rest.Flag("enabled"),
		rest.Flag("repeat-missed"), rest.Text("comment"), rest.Text("starttime"), rest.Text("dow"))
	return []rest.Route{
		rest.Handle("GET /cluster/backup", h.list),
		rest.Handle("POST /cluster/backup", h.create, append(slices.Clone(settings), rest.MaxText("id", maxJobID))...),
		rest.Handle("GET /cluster/backup/{id}", h.get),
		rest.Handle("PUT /cluster/backup/{id}", h.update, append(slices.Clone(settings), rest.Text("delete"))...),
		rest.Handle("DELETE /cluster/backup/{id}", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.jobs.EditBackupJobs(ctx, func(f *vzdump.JobFile) error { return f.Remove(c.Args["id"]) })
		}),
		rest.Handle("GET /cluster/backup/{id}/included_volumes", h.includedVolumes),
		rest.Handle("POST /sauh/backup/{id}/run", h.run),
		rest.Handle("GET /cluster/backup-info", rest.Index("/cluster/backup-info")),
		rest.Handle("GET /cluster/backup-info/not-backed-up", h.uncovered),
		rest.OnNode("GET /nodes/{node}/vzdump/defaults", h.defaults, rest.Text("storage")),
		// POST, so that the audit log shows who has obtained the cluster's secrets.
		rest.AllowReadOnly(rest.OnNode("POST /sauh/nodes/{node}/backup/extract", h.extract,
			rest.Required(rest.Text("volume")))),
	}
}

func (h *Jobs) find(id string) (api.BackupJob, vzdump.Inventory, error) {
	jobs, err := h.jobs.BackupJobs()
	i := slices.IndexFunc(jobs, func(j api.BackupJob) bool { return j.ID == id })
	if i < 0 {
		return api.BackupJob{}, vzdump.Inventory{}, cmp.Or(err, vzdump.NoJob(id))
	}
	inv, err := h.jobs.BackupInventory()
	return jobs[i], inv, err
}

func (h *Jobs) list(context.Context, *rest.Call) (any, error) {
	jobs, err := h.jobs.BackupJobs()
	if err != nil || len(jobs) == 0 {
		return []rest.Object{}, err
	}
	inv, err := h.jobs.BackupInventory()
	var out []rest.Object
	for _, j := range jobs {
		out = append(out, jobObject(j, inv))
	}
	return out, err
}

func (h *Jobs) get(_ context.Context, c *rest.Call) (any, error) {
	j, inv, err := h.find(c.Args["id"])
	return jobObject(j, inv), err
}

func jobObject(j api.BackupJob, inv vzdump.Inventory) rest.Object {
	o := typedValues(j.Values)
	for key, kind := range vzdump.Params() {
		if kind != vzdump.Properties || j.Values[key] == "" {
			continue
		}
		props, _ := vzdump.ParseProperties(key, j.Values[key]) // the field "problem" reports the error
		object := rest.Object{}
		for _, p := range props {
			if object[p.Key] = p.Value; p.Key != "storage" {
				object[p.Key] = rest.NumberOf(p.Value)
			}
		}
		o[key] = object
	}
	o["id"], o["type"], o["enabled"] = j.ID, vzdump.JobType, rest.Bit(j.Enabled)
	if j.All {
		o["all"] = 1
	}
	times := map[string]int64{"next-run": j.NextRun, "last-run": j.LastRun, "last-success": j.LastSuccess}
	for key, unix := range times {
		if unix != 0 {
			o[key] = unix
		}
	}
	rest.SetNonEmpty(o, "last-status", j.LastStatus)
	if _, err := inv.Options(j.Job); err != nil {
		o["problem"] = err.Error()
	}
	return o
}

// typedValues converts the known settings to their types in the API. Property strings stay text.
func typedValues(values map[string]string) rest.Object {
	o := rest.Object{}
	for key, kind := range vzdump.JobParams() {
		switch value := values[key]; {
		case value == "":
		case key == vzdump.ExcludePath:
			o[key] = strings.Split(value, "\n")
		case kind == vzdump.Boolean || kind == vzdump.Integer:
			if n, ok := rest.NumberOf(value).(int); ok { // clients cannot decode text there
				o[key] = n
			}
		default:
			o[key] = value
		}
	}
	return o
}

// jobValues returns the settings in a request.
func jobValues(c *rest.Call) (map[string]string, error) {
	values, err := optionValues(c, "id", "delete", "starttime", "dow")
	if err != nil || !c.Args.Has("starttime") {
		return values, err
	}
	if c.Args.Has("schedule") {
		return nil, model.Invalidf("starttime", "'starttime' and 'schedule' cannot both be set")
	}
	values["schedule"], err = vzdump.LegacySchedule(c.Args["starttime"], c.Args["dow"])
	return values, err
}

// mayUseTarget checks the permission to prune the backups of j's target, which every job can do.
func mayUseTarget(caller *access.Privileges, j vzdump.Job, inv vzdump.Inventory) error {
	if caller.ID() == access.Root {
		return nil
	}
	if j.Values["dumpdir"] != "" {
		return model.Errorf(model.ErrForbidden, "only root@pam may edit or run jobs with a 'dumpdir' option")
	}
	params, err := inv.WithDefaults(j.Values)
	if err != nil {
		return err
	}
	return caller.Need(targetPath(params), "Datastore.Allocate")
}

// MayEditJob checks the permissions for the options that a request sets or removes. The handler checks the job's
// target.
func MayEditJob(c *rest.Call) error {
	changed := rest.Settings(c.Args)
	for _, key := range pveconf.SplitList(c.Args["delete"]) {
		changed[key] = c.Args[key]
	}
	if err := maySetOptions(c.Caller, changed); err != nil || changed["pool"] == "" {
		return err
	}
	return c.Caller.Need("/pool/"+changed["pool"], "VM.Backup")
}

// checkChange checks that the user may use next's target, and that next can run. A job that could not run before may
// still be changed, so that it can be disabled or repaired step by step.
func checkChange(c *rest.Call, before, next vzdump.Job, inv vzdump.Inventory) error {
	if err := mayUseTarget(c.Caller, next, inv); err != nil {
		return err
	}
	_, err := inv.Options(next)
	if before.Values != nil && err != nil {
		if _, known := inv.Options(vzdump.NewJob(before.ID, before.Values)); known != nil &&
			known.Error() == err.Error() {
			return nil
		}
	}
	return err
}

func warnAbout(c *rest.Call, j vzdump.Job, inv vzdump.Inventory) {
	if _, err := inv.Options(j); err != nil {
		c.Warn("the job cannot run: %v", err)
	}
	for _, text := range j.Warnings {
		c.Warn("%s", text)
	}
	_, missing := inv.Select(j)
	for _, id := range missing {
		c.Warn("guest %s does not exist; the job's runs fail until you create it or remove it from the job", id)
	}
}

func (h *Jobs) create(ctx context.Context, c *rest.Call) (any, error) {
	values, err := jobValues(c)
	if err != nil {
		return nil, err
	}
	inv, err := h.jobs.BackupInventory()
	if err != nil {
		return nil, err
	}
	values["enabled"] = cmp.Or(values["enabled"], "1")
	empty := vzdump.Job{ID: cmp.Or(c.Args["id"], "backup-"+strings.ToLower(rand.Text()[:12]))}
	j := empty.Changed(values, nil)
	if err := checkChange(c, empty, j, inv); err != nil {
		return nil, err
	}
	if err := h.jobs.EditBackupJobs(ctx, func(f *vzdump.JobFile) error { return f.Add(j) }); err != nil {
		return nil, err
	}
	warnAbout(c, j, inv)
	return nil, nil
}

func (h *Jobs) update(ctx context.Context, c *rest.Call) (any, error) {
	values, err := jobValues(c)
	if err != nil {
		return nil, err
	}
	inv, err := h.jobs.BackupInventory()
	if err != nil {
		return nil, err
	}
	remove := pveconf.SplitList(c.Args["delete"])
	if len(values)+len(remove) == 0 {
		return nil, model.Errorf(model.ErrInvalid, "no options specified")
	}
	var next vzdump.Job
	err = h.jobs.EditBackupJobs(ctx, func(f *vzdump.JobFile) error {
		before, err := f.Job(c.Args["id"])
		if err != nil {
			return err
		}
		if err := checkRemoved(values, remove, before); err != nil {
			return err
		}
		next = before.Changed(values, remove)
		return cmp.Or(mayUseTarget(c.Caller, before, inv), f.Set(next), checkChange(c, before, next, inv))
	})
	if err == nil {
		warnAbout(c, next, inv)
	}
	return nil, err
}

// checkRemoved accepts the known settings, and the unknown ones that j has.
func checkRemoved(values map[string]string, remove []string, j vzdump.Job) error {
	known := vzdump.JobParams()
	for _, key := range remove {
		_, stored := j.Values[key]
		if _, both := values[key]; both {
			return model.Invalidf("delete", "unable to set and delete '%s' at the same time", key)
		} else if _, ok := known[key]; !ok && !stored {
			return model.Invalidf("delete", "unknown option '%s'", key)
		}
	}
	return nil
}

func (h *Jobs) run(ctx context.Context, c *rest.Call) (any, error) {
	j, inv, err := h.find(c.Args["id"])
	if err == nil {
		err = mayUseTarget(c.Caller, j.Job, inv)
	}
	if err != nil {
		return nil, err
	}
	return rest.OrEmpty(h.jobs.RunBackupJob(ctx, j.ID))
}

func (h *Jobs) extract(ctx context.Context, c *rest.Call) (any, error) {
	return h.jobs.ExtractClusterBackup(ctx, c.Args["volume"])
}

func maySee(c *rest.Call, id model.VMID) bool { return c.Caller.Has("/vms/"+id.String(), "VM.Audit") }

func (h *Jobs) includedVolumes(_ context.Context, c *rest.Call) (any, error) {
	j, inv, err := h.find(c.Args["id"])
	if err != nil {
		return nil, err
	}
	children := []rest.Object{}
	guests, missing := inv.Select(j.Job)
	for _, g := range guests {
		if maySee(c, g.ID) {
			children = append(children, guestVolumes(g))
		}
	}
	for _, id := range missing {
		if maySee(c, id) {
			children = append(children, rest.Object{"id": id, "type": "unknown", "leaf": 1})
		}
	}
	return rest.Object{"children": children}, nil
}

func guestVolumes(g vzdump.Guest) rest.Object {
	volumes := []rest.Object{}
	for _, d := range g.Config.BackupCandidates() {
		reason := "backup=yes"
		if d.Key == "rootfs" {
			reason = d.Key
		} else if g.Config.Kind() == model.CT {
			reason = "enabled"
		}
		volumes = append(volumes, rest.Object{
			"id": g.ID.String() + ":" + d.Key, "name": d.Volume, "included": rest.Bit(d.Excluded == ""),
			"reason": cmp.Or(d.Excluded, reason), "leaf": 1,
		})
	}
	o := rest.Object{
		"id": g.ID, "type": g.Config.Kind().Type(), "children": volumes,
		"leaf": rest.Bit(len(volumes) == 0),
	}
	rest.SetNonEmpty(o, "name", g.Config.Name())
	return o
}

func (h *Jobs) uncovered(_ context.Context, c *rest.Call) (any, error) {
	rows, err := h.jobs.BackupJobs()
	if err != nil {
		return nil, err
	}
	inv, err := h.jobs.BackupInventory()
	if err != nil {
		return nil, err
	}
	var jobs []vzdump.Job
	for _, row := range rows {
		jobs = append(jobs, row.Job)
	}
	out := []rest.Object{}
	for _, g := range inv.Uncovered(jobs) {
		if maySee(c, g.ID) {
			o := rest.Object{"vmid": g.ID, "type": g.Config.Kind().Type()}
			rest.SetNonEmpty(o, "name", g.Config.Name())
			out = append(out, o)
		}
	}
	return out, nil
}

func maySeeTarget(c *rest.Call, params map[string]string) error {
	return c.Caller.NeedAny(targetPath(params), "Datastore.Audit", "Datastore.AllocateSpace")
}

// MaySeeDefaults checks access to the storage that a request names. The handler checks the default storage.
func MaySeeDefaults(c *rest.Call) error {
	if c.Args["storage"] == "" {
		return nil
	}
	return maySeeTarget(c, c.Args)
}

func (h *Jobs) defaults(_ context.Context, c *rest.Call) (any, error) {
	set, err := h.jobs.WithBackupDefaults(map[string]string{"storage": c.Args["storage"]})
	if err != nil {
		return nil, err
	}
	if err := maySeeTarget(c, set); err != nil {
		return nil, err
	}
	inv, err := h.jobs.BackupInventory()
	if err != nil {
		return nil, err
	}
	if _, ok := inv.Storages[set["storage"]]; !ok && c.Args["storage"] != "" {
		return nil, rest.NotFoundf("storage '%s' does not exist", set["storage"])
	}
	values := vzdump.Defaults()
	values["bwlimit"], values["fleecing"], values["prune-backups"] = "0", "enabled=1", "keep-all=1"
	maps.Copy(values, set)
	if !c.Caller.Has("/nodes/"+c.Node, "Sys.Audit") {
		for _, key := range []string{"mailto", "tmpdir", "dumpdir", "script", "ionice"} {
			delete(values, key)
		}
	}
	return typedValues(values), nil
}
