package pve

import "net/url"

// runJobs runs one replication job or, without an ID, those of this node that are due.
func runJobs(r *pveRun) error {
	if err := r.checkOptions("id", "mail", "verbose"); err != nil {
		return err
	}
	if r.params.Get("mail") == "1" {
		r.env.Warn("WARN: --mail has no effect: failures are always sent to the targets of 'sauh notification'")
	}
	ids := r.params["id"]
	if len(ids) == 0 {
		jobs, err := r.c.Replications(r.ctx)
		if err != nil {
			return err
		}
		status, err := r.c.ClusterStatus(r.ctx)
		if err != nil {
			return err
		}
		for _, j := range jobs {
			if j.Source == status.Local && j.IdleReason == "" && !j.Running && j.Next > 0 &&
				j.Next <= r.env.Now().Unix() {
				ids = append(ids, j.ID)
			}
		}
		if len(ids) == 0 {
			r.env.Warn("NOTE: no job of this node is due; use --id to run one now")
		}
	}
	for _, id := range ids {
		err := r.env.Dispatch(r.ctx, "replication", "run", "--", id)
		if r.params.Get("verbose") == "1" {
			r.showJobLog(id)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// showJobLog prints the log of a job's last run, if it has one.
func (r *pveRun) showJobLog(id string) {
	jobs, _ := r.c.Replications(r.ctx) // the caller reports the result of the run
	for _, j := range jobs {
		if j.ID != id {
			continue
		}
		path := "/nodes/" + url.PathEscape(j.Source) + "/replication/" + url.PathEscape(id) + "/log"
		data, _ := r.c.Call(r.ctx, "GET", path, url.Values{"limit": {"1000"}})
		lines, _ := pveRows(data)
		for _, line := range lines {
			r.env.Say("%s", text(line["t"]))
		}
	}
}
