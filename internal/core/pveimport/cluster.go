package pveimport

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/textfile"
)

// Cluster has the files of /etc/pve other than the guests', by their relative paths. They may be damaged or missing.
type Cluster map[string]string

// ClusterFiles are the files that a [Cluster] needs, besides firewall/VMID.fw.
func ClusterFiles() []string {
	return []string{
		"storage.cfg", "ha/resources.cfg", "ha/rules.cfg", "replication.cfg", "jobs.cfg", "vzdump.cron", "user.cfg",
		"virtual-guest/cpu-models.conf",
	}
}

func (c Cluster) lines(file string) []string {
	text, err := textfile.Sections([]byte(c[file]))
	if err != nil {
		text = []byte(c[file]) // damaged: use the lines that are left
	}
	return strings.Split(string(text), "\n")
}

// Sections reads a section file. Like Proxmox VE, it skips what it does not understand, so that one bad line hides no
// other section.
func (c Cluster) Sections(file string) (all []pveconf.Section) {
	for _, line := range c.lines(file) {
		words := strings.Fields(line)
		switch {
		case len(words) == 0 || words[0][0] == '#':
		case line[0] != ' ' && line[0] != '\t' && strings.Contains(words[0], ":"):
			typ, id, _ := strings.Cut(line, ":")
			all = append(all, pveconf.Section{Type: typ, ID: strings.TrimSpace(id)})
		case len(all) > 0:
			last := &all[len(all)-1]
			last.Options = append(last.Options, pveconf.Option{Key: words[0], Value: strings.Join(words[1:], " ")})
		}
	}
	return all
}

func option(s pveconf.Section, key string) string {
	value, _ := s.Get(key)
	return value
}

func lists(list, item string) bool { return slices.Contains(pveconf.SplitList(list), item) }

// Annotate adds the cluster-wide settings that concern g to its losses (the settings that the import leaves behind),
// and resolves a custom CPU model.
func (c Cluster) Annotate(g *Guest) {
	id, sid := g.ID.String(), g.Kind.SID(g.ID)
	for _, s := range c.Sections("ha/resources.cfg") {
		if s.Type+":"+s.ID != sid {
			continue
		}
		g.addLoss("high availability", fmt.Sprintf("run `sauh ha add %s` to restore it", sid))
		g.restorable(Setting{
			Kind: HA, Name: sid, Values: options(s, "comment", "failback", "max_relocate", "max_restart"),
		})
		if group := option(s, "group"); group != "" {
			g.addLoss("HA group "+group, "create a node affinity rule to restore it")
		}
	}
	for _, s := range c.Sections("ha/rules.cfg") {
		if lists(option(s, "resources"), sid) {
			g.addLoss("HA rule "+s.ID, "create the rule again")
		}
	}
	for _, s := range c.Sections("replication.cfg") {
		if strings.HasPrefix(s.ID, id+"-") {
			g.addLoss("replication job "+s.ID, "create it again with `sauh replication add`")
			if _, leaving := s.Get("remove_job"); !leaving {
				g.restorable(Setting{
					Kind: Replication, Name: s.ID,
					Values: options(s, "target", "schedule", "rate", "disable", "comment"),
				})
			}
		}
	}
	pool := c.annotateAccess(g)
	for _, job := range append(c.Sections("jobs.cfg"), c.cronJobs()...) {
		if backsUp(job, g, pool) {
			g.addLoss("backup job "+job.ID, "copy it to /etc/sauh/cluster/jobs.cfg, or run `sauh backup job create`")
		}
	}
	if file := "firewall/" + id + ".fw"; strings.TrimSpace(c[file]) != "" &&
		strings.Contains(string(g.File), "firewall=1") {
		g.addLoss("firewall rules", "to restore them, copy "+file+" to /etc/sauh/cluster/firewall, after cluster.fw")
		g.restorable(Setting{Kind: Firewall, Text: c[file]})
	}
	c.resolveCPU(g)
}

// annotateAccess names the guest's pool and permissions, and returns the pool.
func (c Cluster) annotateAccess(g *Guest) (pool string) {
	var who []string
	for _, line := range c.lines("user.cfg") {
		switch f := strings.Split(line, ":"); {
		case len(f) > 3 && f[0] == "pool" && lists(f[3], g.ID.String()):
			pool = f[1]
			g.addLoss("pool "+pool,
				fmt.Sprintf("create the pool, then run `pveum pool modify %s --vms %s`", pool, g.ID))
			g.restorable(Setting{Kind: Pool, Name: pool})
		case len(f) > 3 && f[0] == "acl" && lists(f[2], "/vms/"+g.ID.String()):
			who = append(who, pveconf.SplitList(f[3])...)
		}
	}
	if slices.Sort(who); len(who) > 0 {
		g.addLoss("permissions of "+strings.Join(slices.Compact(who), ", "), "grant them again on /vms/"+g.ID.String())
	}
	return pool
}

func backsUp(job pveconf.Section, g *Guest, pool string) bool {
	id, node := g.ID.String(), option(job, "node")
	if job.Type != "vzdump" || option(job, "enabled") == "0" || node != "" && g.Node != "" && node != g.Node {
		return false
	}
	all, set := job.Get("all")
	return lists(option(job, "vmid"), id) || pool != "" && option(job, "pool") == pool ||
		set && all != "0" && !lists(option(job, "exclude"), id)
}

// cronJobs reads vzdump.cron, which has the backup jobs of Proxmox VE before 7.1.
func (c Cluster) cronJobs() (jobs []pveconf.Section) {
	for n, line := range c.lines("vzdump.cron") {
		_, command, found := strings.Cut(line, " vzdump ")
		if !found || strings.HasPrefix(strings.TrimSpace(line), "#") {
			continue
		}
		job := pveconf.Section{Type: "vzdump", ID: fmt.Sprintf("in line %d of vzdump.cron", n+1)}
		for i, part := range strings.Split(" "+command, " -") {
			key, value := "vmid", part // the IDs come before the options
			if i > 0 {
				key, value, _ = strings.Cut(strings.TrimPrefix(part, "-"), " ")
			}
			job.Options = append(job.Options, pveconf.Option{Key: key, Value: strings.Trim(value, ` '"`)})
		}
		jobs = append(jobs, job)
	}
	return jobs
}

// resolveCPU replaces custom CPU models by their definitions, in snapshots too.
func (c Cluster) resolveCPU(g *Guest) {
	var out []byte
	for line := range strings.Lines(string(g.File)) {
		if value, ok := strings.CutPrefix(line, "cpu:"); ok && strings.Contains(value, "custom-") {
			value = strings.TrimSpace(value)
			if resolved := c.customCPU(value); resolved != "" {
				addOnce(&g.Notes, "cpu: %s becomes %s", value, resolved)
				line = "cpu: " + resolved + "\n"
			}
		}
		out = append(out, line...)
	}
	g.File = out
}

// customCPU returns "" if the model is not defined. The guest's own options take precedence.
func (c Cluster) customCPU(value string) string {
	inherited := []string{"flags", "guest-phys-bits", "hidden", "hv-vendor-id", "level", "phys-bits"}
	format := pveconf.Format{Default: "cputype", Keys: append([]string{"cputype"}, inherited...)}
	props, err := pveconf.ParseProps("cpu", format, value)
	name, _ := props.Get("cputype")
	models := c.Sections("virtual-guest/cpu-models.conf")
	i := slices.IndexFunc(models, func(s pveconf.Section) bool { return "custom-"+s.ID == name })
	if err != nil || i < 0 {
		return ""
	}
	for _, key := range inherited {
		own, _ := props.Get(key)
		if key == "flags" {
			own = mergeFlags(option(models[i], key), own)
		}
		if own = cmp.Or(own, option(models[i], key)); own != "" {
			props = props.Set(key, own)
		}
	}
	return props.Set("cputype", cmp.Or(option(models[i], "reported-model"), "kvm64")).Print(format)
}

func mergeFlags(model, own string) string {
	overrides := pveconf.SplitList(own)
	flags := slices.DeleteFunc(pveconf.SplitList(model), func(flag string) bool {
		return slices.ContainsFunc(overrides, func(o string) bool { return o[1:] == flag[1:] })
	})
	return strings.Join(append(flags, overrides...), ";")
}
