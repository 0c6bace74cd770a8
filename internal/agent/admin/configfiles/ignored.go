package configfiles

import (
	"context"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/admin/notify"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/acmeconf"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/textfile"
	"sauh.dev/sauh/internal/core/vzdump"
)

// Warnings implements configfs.Warner.
func (c *Service) Warnings(file string) (out []string) {
	s := c.Cache.Snapshot()
	kv, _ := s.Get(model.ConfigPrefix + file)
	for _, issue := range c.ignoredSettings(file, kv.Value) {
		out = append(out, strings.TrimPrefix(issue.Text, file+": "))
	}
	out = append(out, notify.MissingSecrets(s, file)...)
	if kv.Key == state.DatacenterKey {
		if err := c.CheckMigrationNetwork(context.Background(), state.DatacenterIn(s)); err != nil {
			out = append(out, err.Error())
		}
	}
	node, id, isGuest := state.GuestAt(s, kv.Key)
	if isGuest {
		g := state.GuestOf(s, kv.Key, kv.Value, node, id)
		for _, issue := range guestIssues(g) {
			out = append(out, issue.Text)
		}
		for _, unmet := range pveconf.Unmet(g.Config) {
			out = append(out, unmet.Warning())
		}
	}
	if isGuest || c.rule(file) != nil && !strings.HasPrefix(file, "priv/") {
		out = append(out, textfile.Lookalikes(kv.Value)...)
	}
	return out
}

// maxNamedGuests is how many guests with the same issue are named.
const maxNamedGuests = 10

// Issues reports the settings without effect and the invalid SSH keys in the cluster's files and in those of this
// node's guests.
func (c *Service) Issues() (out []doctor.Issue) {
	s := c.Cache.Snapshot()
	for kv := range s.All(model.ConfigPrefix) {
		out = append(out, c.ignoredSettings(strings.TrimPrefix(kv.Key, model.ConfigPrefix), kv.Value)...)
	}
	guests := map[doctor.Issue][]string{}
	for _, g := range state.GuestsBelow(s, c.Node+"/") {
		for _, issue := range guestIssues(g) {
			guests[issue] = append(guests[issue], g.ID.String())
		}
	}
	byText := func(a, b doctor.Issue) int { return strings.Compare(a.Text, b.Text) }
	for _, issue := range slices.SortedFunc(maps.Keys(guests), byText) {
		issue.Text = nameGuests(guests[issue]) + ": " + issue.Text
		out = append(out, issue)
	}
	return out
}

func nameGuests(ids []string) string {
	switch {
	case len(ids) == 1:
		return "guest " + ids[0]
	case len(ids) > maxNamedGuests:
		return fmt.Sprintf("guests %s and %d more", strings.Join(ids[:maxNamedGuests], ", "), len(ids)-maxNamedGuests)
	}
	return "guests " + strings.Join(ids, ", ")
}

func guestIssues(g state.Guest) (out []doctor.Issue) {
	for _, loss := range pveconf.IgnoredGuestSettings(g.Config) {
		out = append(out, doctor.Issue{Code: doctor.SettingIgnored, Text: loss.Warning()})
	}
	for _, err := range g.Config.SSHKeyProblems() {
		out = append(out, doctor.Issue{Code: doctor.SSHKeyInvalid, Text: err.Error()})
	}
	if strings.Contains(g.Config.Description(), "\rmemory:") { // an earlier release stored such a file as one comment
		out = append(out, doctor.Issue{
			Code: doctor.SettingIgnored,
			Text: "the file has CR line ends, so its options are read as the description; write the file again to " +
				"convert it",
		})
	}
	return out
}

// ignoredSettings reports what has no effect in a file that is not a guest's.
func (c *Service) ignoredSettings(file string, data []byte) (out []doctor.Issue) {
	add := func(code doctor.Code, text string) {
		out = append(out, doctor.Issue{Code: code, Text: file + ": " + text})
	}
	if _, _, isGuest := c.guestFile(file); isGuest {
		return nil
	}
	for _, text := range notify.Ignored(c.Cache.Snapshot(), file, data) {
		add(doctor.SettingIgnored, text)
	}
	for _, text := range c.SDNWarnings(file) {
		add(doctor.SettingIgnored, text)
	}
	switch {
	case isCustomCertificate(file):
		if problem := c.certificateProblem(file); problem != "" {
			add(doctor.SettingIgnored, problem)
		}
	case file == "user.cfg":
		_, warnings := access.Parse(data)
		for _, text := range warnings {
			add(doctor.SettingIgnored, strings.TrimPrefix(text, "user.cfg, "))
		}
	case file == vzdump.JobsFile:
		jobs, _ := vzdump.ParseJobs(data) // backupjobs reports the errors
		for _, text := range jobs.Ignored() {
			add(doctor.SettingIgnored, text)
		}
	case file == vzdump.DefaultsFile:
		_, warnings, err := vzdump.ParseDefaults(data)
		if err != nil {
			add(doctor.BackupsIgnored, "no backup runs until the file is corrected: "+err.Error())
		}
		for _, text := range warnings {
			add(doctor.SettingIgnored, text)
		}
	case c.rule(file) != nil || isNodeConfig(file) || file == acmeconf.PluginsFile:
		for _, loss := range append(ignoredIn(file, data), c.danglingReferences(file, data)...) {
			add(doctor.SettingIgnored, loss.Warning())
		}
	case file == "vzdump.cron":
		text, _ := textfile.Sections(data) // a file that is not text has no jobs
		if backupJob.Match(text) {
			add(doctor.BackupsIgnored, "no backup will run from this file; create each job with 'sauh backup job "+
				"create', then delete the file")
		}
	case state.IsStray(c.Cache.Snapshot(), model.ConfigPrefix+file):
		add(doctor.SettingIgnored, "the file has no effect: it was stored before Sauh ran containers; move it out of "+
			"/etc/sauh/cluster, and import it with 'sauh import pve' if you need the container")
	case unreadFileReason(file) != "" && setting.Match(data):
		add(doctor.SettingIgnored, "the file has no effect: "+unreadFileReason(file))
	}
	return out
}

var (
	backupJob = regexp.MustCompile(`(?m)^[^#\n]*\bvzdump[: \t]`)
	// setting matches a line that is neither blank nor a comment.
	setting = regexp.MustCompile(`(?m)^[ \t]*[^#\s]`)
	// configName matches the names that users would expect Sauh to read.
	configName = regexp.MustCompile(`(?i)\.(cfg|conf|fw)(\.txt)?$`)
)

func ignoredIn(file string, data []byte) (out []pveconf.Loss) {
	switch file { // syntax errors are reported elsewhere
	case "datacenter.cfg":
		d, _ := pveconf.ParseDatacenter(data)
		return d.Ignored()
	case "storage.cfg":
		return pveconf.IgnoredStorageSettings(data)
	case acmeconf.PluginsFile:
		return acmeconf.Ignored(data)
	case "domains.cfg":
		realms, _ := access.ParseRealms(data)
		return realms.Ignored()
	case "ha/resources.cfg", "ha/rules.cfg", "ha/groups.cfg", "replication.cfg":
		return pveconf.IgnoredSectionSettings(data)
	}
	if !isNodeConfig(file) {
		return nil
	}
	conf, err := pveconf.ParseGuest(data)
	if err != nil {
		return []pveconf.Loss{{What: "the file", Why: err.Error()}}
	}
	for _, key := range conf.Keys() {
		if key != "description" && !slices.Contains(acmeconf.NodeKeys(), key) {
			out = append(out, pveconf.Loss{
				What: key, Why: "Sauh reads only the description and the ACME options from a node's file",
			})
		}
	}
	if _, err := acmeconf.ParseNode(conf.Values()); err != nil {
		out = append(out, pveconf.Loss{What: "ACME", Why: err.Error()})
	}
	return out
}

// unreadFileReason explains why a file that Sauh does not read has no effect. It returns "" for a file that users would
// not expect to have an effect.
func unreadFileReason(file string) string {
	switch dir := path.Dir(file); {
	case file == "status.cfg":
		return "Sauh does not push to metric servers; let Prometheus read its metrics instead"
	case file == "virtual-guest/cpu-models.conf":
		return "Sauh has no custom CPU models; set the model and its flags in each guest's cpu option"
	case file == "corosync.conf":
		return "Sauh does not use Corosync; manage the members with 'sauh cluster'"
	case file == rootCA, strings.HasPrefix(path.Base(file), "pve-ssl."):
		return "Sauh issues the cluster's certificates itself; delete it, and put your own in local/" + customChain +
			" and " + customKey
	case file == "priv/authorized_keys", file == "priv/known_hosts":
		return "SSH does not read it; edit the file of this name in /root/.ssh on each node"
	case dir == "priv/storage":
		return "Sauh does not read a storage's credentials from it; set them with 'sauh storage set'"
	case dir == "priv/ceph":
		return "copy the keyring to /etc/ceph/ceph.client.USERNAME.keyring on each node instead"
	case file == "ha/crm_commands":
		return "send commands to HA with 'sauh ha-manager crm-command'"
	case !configName.MatchString(file), strings.HasPrefix(file, "priv/"):
		return ""
	case strings.HasPrefix(file, "sdn/"):
		return "Sauh reads only zones.cfg, vnets.cfg and subnets.cfg; it has no SDN controllers, fabrics or plugins"
	case dir == "mapping":
		return "Sauh does not pass host devices or directories through to guests"
	case path.Base(dir) == "openvz":
		return "Sauh does not run OpenVZ containers"
	case path.Base(dir) == "qemu-server", path.Base(dir) == "lxc":
		return "a guest's file must be named VMID.conf"
	}
	return "Sauh does not read a file of this name"
}
