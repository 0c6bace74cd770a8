package backup

import (
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
)

// optionParams are the parameters that a backup run and a job have in common, without "node". The schema and package
// vzdump validate them.
func optionParams() (params []rest.Param) {
	for _, name := range slices.Sorted(maps.Keys(vzdump.Params())) {
		switch name {
		case "node":
		case vzdump.ExcludePath:
			params = append(params, rest.List(name))
		default:
			params = append(params, rest.Text(name))
		}
	}
	return params
}

// runParams are the parameters of POST /nodes/{node}/vzdump.
func runParams() []rest.Param {
	return append(optionParams(), rest.Text("job-id"), rest.Flag("stdout"))
}

// optionValues returns the request's parameters, except those named, in the form that package vzdump reads.
func optionValues(c *rest.Call, not ...string) (map[string]string, error) {
	values := rest.Settings(c.Args, not...)
	if c.Args.Has(vzdump.ExcludePath) {
		paths := c.Args.List(vzdump.ExcludePath)
		if slices.ContainsFunc(paths, func(p string) bool { return strings.ContainsAny(p, "\r\n") }) {
			return nil, model.Invalidf(vzdump.ExcludePath, "contains a line break; repeat the parameter for each path")
		}
		values[vzdump.ExcludePath] = strings.ReplaceAll(strings.Join(paths, "\n"), "\x00", "\n")
	}
	return values, nil
}

// runOptions reads the parameters of [runParams] and checks every permission that they need, except VM.Backup on the
// guests. The warnings are in the result, for the task's log.
func runOptions(c *rest.Call, defaults api.BackupDefaults) (vzdump.Options, error) {
	given, err := optionValues(c, "node")
	if err != nil {
		return vzdump.Options{}, err
	}
	if err := maySetOptions(c.Caller, given); err != nil {
		return vzdump.Options{}, err
	}
	params, err := defaults.WithBackupDefaults(given)
	if err != nil {
		return vzdump.Options{}, err
	}
	o, err := vzdump.ParseOptions(params)
	if err != nil {
		return o, err
	}
	o.Command = vzdump.CommandLine(given)
	if o.StopRunning {
		if err := c.Caller.Need("/nodes/"+c.Node, "Sys.Modify"); err != nil || o.Empty() {
			return o, err
		}
	}
	if given["prune-backups"] != "" {
		if err := c.Caller.Need(targetPath(params), "Datastore.Allocate"); err != nil {
			return o, err
		}
	}
	return o, c.Caller.Need(targetPath(params), "Datastore.AllocateSpace")
}

// targetPath is the ACL path of the target in params. A dumpdir, which only root can choose, counts as the default
// storage.
func targetPath(params map[string]string) string {
	if params["storage"] == "" {
		return "/storage/" + vzdump.DefaultStorage
	}
	return "/storage/" + params["storage"]
}

// maySetOptions checks the permissions that single options need, in a run and in a job. A key without a value is an
// option that is being removed.
func maySetOptions(caller *access.Privileges, values map[string]string) error {
	if caller.ID() == access.Root {
		return nil
	}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		var err error
		switch key {
		case "tmpdir", "dumpdir", "script", "job-id":
			err = model.Errorf(model.ErrForbidden, "only root@pam may set the option '%s'", key)
		case "bwlimit", "ionice", "performance":
			err = caller.Need("/", "Sys.Modify")
		case "fleecing":
			props, _ := vzdump.ParseProperties(key, values[key]) // an invalid value is refused later
			if storage, ok := props.Get("storage"); ok {
				err = caller.Need("/storage/"+storage, "Datastore.AllocateSpace")
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}
