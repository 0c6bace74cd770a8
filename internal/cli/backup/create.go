package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
)

func createCommand(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create [VMID...]", Short: "Back up guests now",
		Long: "Back up VMs and containers, on whichever nodes they are. Running guests keep running: " +
			"their disks are\n" +
			"captured at one instant. Older backups are then pruned by the storage's retention, " +
			"or by the --keep flags.",
		Example: "  sauh backup create 100 --storage backups\n" +
			"  sauh backup create --all --exclude 105 --storage backups --keep-last 7\n" +
			"  sauh backup create 100 --storage backups --notes 'before the upgrade' --protected",
	}
	flags := addOptionFlags(cmd)
	noWait := cmd.Flags().Bool("no-wait", false, "print the task IDs and return without waiting")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		params, err := flags.newParams(cmd, args)
		if err != nil {
			return err
		}
		byNode, err := splitByNode(ctx, c, params)
		if err != nil {
			return err
		}
		return create(ctx, env, c, byNode, *noWait)
	})
	return cmd
}

// splitByNode returns the parameters for each node that has a selected guest.
func splitByNode(
	ctx context.Context, c *client.Client, params map[string]string,
) (map[string]map[string]string, error) {
	o, err := vzdump.ParseOptions(params)
	if err != nil {
		return nil, err
	}
	guests, err := c.Guests(ctx)
	if err != nil {
		return nil, err
	}
	var all, pool []model.VMID
	nodes := map[model.VMID]string{}
	for _, g := range guests {
		all, nodes[g.VMID] = append(all, g.VMID), g.Node
	}
	if o.Pool != "" {
		p, err := c.Pool(ctx, o.Pool)
		if err != nil {
			return nil, err
		}
		for _, m := range p.Members {
			_, name, _ := strings.Cut(m.ID, "/")
			if id, err := model.ParseVMID(name); err == nil { // other members are storages
				pool = append(pool, id)
			}
		}
	}
	selected, missing := o.Select(all, pool)
	switch {
	case len(missing) > 0:
		return nil, fmt.Errorf("guest %s does not exist; 'sauh vm list' and 'sauh ct list' show the IDs", missing[0])
	case len(selected) == 0:
		return nil, errors.New("the selection contains no guests")
	}
	byNode := map[string]map[string]string{}
	for _, id := range selected {
		nodeParams, ok := byNode[nodes[id]]
		if !ok {
			nodeParams = maps.Clone(params)
			delete(nodeParams, "vmid")
			byNode[nodes[id]] = nodeParams
		}
		if len(o.VMIDs) > 0 {
			nodeParams["vmid"] = strings.TrimPrefix(nodeParams["vmid"]+","+id.String(), ",")
		}
	}
	return byNode, nil
}

// create runs the nodes' backups at the same time, and follows one after the other.
func create(ctx context.Context, env *command.Env, c *client.Client, byNode map[string]map[string]string,
	noWait bool,
) error {
	var failures []error
	tasks := map[string]string{}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		upid, err := c.StartBackup(ctx, node, byNode[node])
		switch {
		case err == nil && noWait:
			env.Say("%s", upid)
		case err == nil:
			tasks[node] = upid
		case len(byNode) == 1:
			return err
		default:
			failures = append(failures, fmt.Errorf("backup on %s: %w", node, err))
		}
	}
	for _, node := range slices.Sorted(maps.Keys(tasks)) {
		err := env.WaitTask(ctx, c, tasks[node], "backup on "+node, nil)
		if ctx.Err() == nil {
			// if the node is unreachable, both calls fail; report it once
			err = cmp.Or(err, printCreated(ctx, env, c, tasks[node]))
		}
		failures = append(failures, err)
	}
	return errors.Join(failures...)
}

// printCreated prints the lines of a task's log that name the new backups.
func printCreated(ctx context.Context, env *command.Env, c *client.Client, upid string) error {
	const page = 500
	for start := 0; ; start += page {
		lines, err := c.TaskLog(ctx, upid, start, page)
		for _, line := range lines {
			if words := strings.SplitN(line.T, " ", 3); len(words) == 3 && strings.HasPrefix(words[2], "created ") {
				env.Say("%s", words[2]) // without the date and the time
			}
		}
		if err != nil || len(lines) < page {
			return err
		}
	}
}
