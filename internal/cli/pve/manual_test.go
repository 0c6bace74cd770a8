package pve_test

import (
	"context"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cli/clitest"
	"sauh.dev/sauh/internal/core/model"
)

func TestExamplesOfThePveumManual(t *testing.T) {
	clitest.Run(t, agenttest.NewAPINode(t).Member.Backend, `
pveum user add joe@pve
pveum group add customers
! pveum realm sync pve => only LDAP and Active Directory
pveum realm add myrealm1 --type openid --issuer-url https://accounts.example.com --client-id XXXX --client-key YYYY --username-claim email
pveum realm add myrealm2 --type openid --issuer-url https://your.server:8080/realms/your-realm --client-id XXX --username-claim username
pveum user tfa unlock joe@pve
pveum role add VM_Power-only --privs 'VM.PowerMgmt VM.Console'
pveum role add Sys_Power-only --privs 'Sys.PowerMgmt Sys.Console'
pveum help user add => Create a user
pveum user add testuser@pve -comment 'Just a test'
pveum passwd testuser@pve
pveum ticket testuser@pve => ^PVE:testuser@pve:
pveum user modify testuser@pve -enable 0
! pveum ticket testuser@pve => authentication fail
pveum group add testgroup
pveum role add PVE_Power-only -privs 'VM.PowerMgmt VM.Console'
pveum group add admin -comment 'System Administrators'
pveum acl modify / -group admin -role Administrator
pveum user modify testuser@pve -group admin
pveum group list --noborder => ^admin +System Administrators +testuser@pve
pveum acl modify / -user joe@pve -role PVEAuditor
pveum acl modify /vms -user joe@pve -role PVEAuditor
pveum acl modify /access -user joe@pve -role PVEUserAdmin
pveum acl modify /access/realm/pve -user joe@pve -role PVEUserAdmin
pveum acl modify /access/groups/customers -user joe@pve -role PVEUserAdmin
pveum acl modify /vms -user joe@pve -role PVEVMAdmin
pveum user token add joe@pve monitoring -privsep 1 => "full-tokenid": "joe@pve!monitoring"
pveum acl modify /vms -token joe@pve!monitoring -role PVEAuditor
pveum user permissions joe@pve => VM.Allocate
pveum user token permissions joe@pve monitoring => \A\{\s+"/vms": \{(\s+"[\w.]+Audit": 1,?)+\s+\}\s+\}
pveum group add developers -comment 'Our software developers'
pveum user add developer1@pve -group developers -password
pveum ticket developer1 --realm pve --new-format 1 => ^PVE:developer1@pve:
pveum pool add dev-pool --comment 'IT development pool'
pveum acl modify /pool/dev-pool/ -group developers -role PVEAdmin
pveum acl list --noborder => ^/pool/dev-pool +1 +PVEAdmin +group +developers`)
}

func TestSynopsisOfPveum(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	n.Put(model.GuestConfigKey("n1", 100), "memory: 64\n")
	n.Put(model.ConfigPrefix+"user.cfg", "user:bob@pve:1:0::::::\n")
	n.Put(model.ConfigPrefix+"priv/tfa.cfg",
		`{"bob@pve":{"totp":[{"id":"one"},{"id":"two"}],"recovery":{"hashes":["a"]}}}`)
	clitest.Run(t, n.Member.Backend, `
pveum help --verbose => Manage users
pveum help --extra-args 'user token permissions' --verbose 1 => effective permissions
pveum groupadd ops --comment a
pveum group add dev
pveum groupmod ops --comment b
pveum group modify dev --comment c
pveum group list --output-format json --human-readable 1 => "comment":"c".*"comment":"b"
pveum useradd ann@pve --comment c --email ann@example.com --enable 1 --expire 0 --firstname Ann --lastname Lee --groups ops --keys '' --password 'other password'
pveum usermod ann@pve --append --groups dev --comment d --email a@example.com --enable 1 --expire 4000000000 --firstname A --lastname L --keys ''
pveum user list --enabled 1 --full 1 --noborder --noheader => ^ann@pve +d +a@example.com +1 +4000000000 +A +dev,ops +L
pveum user list --quiet => \A\z
pveum passwd ann@pve --confirmation-password unused
pveum ticket ann@pve => ^PVE:ann@pve:
! pveum ticket ann@pve --path /vms --privs VM.Audit
! pveum ticket ann@pve --otp 123456 --tfa-challenge none => authentication fail
pveum roleadd Watch --privs VM.Audit
pveum rolemod Watch --append --privs Sys.Audit
pveum role modify Watch --append 1 --privs Pool.Audit
pveum role list --noborder => ^Watch +Pool.Audit,Sys.Audit,VM.Audit
pveum user token add ann@pve ci --comment a --expire 0 --privsep 1 --output-format text --noborder => ^full-tokenid +ann@pve!ci
pveum user token modify ann@pve ci --comment b --expire 4000000000 --privsep 1 --output-format yaml => ^comment: b
pveum user token modify ann@pve ci --delete comment --quiet => \A\z
pveum user token list ann@pve --noborder => ^ci +4000000000 +1
pveum aclmod /vms --roles Watch --users ann@pve --groups ops --tokens ann@pve!ci --propagate 1
pveum user permissions ann@pve --path /vms/100 --output-format text --noborder => ^/vms/100 +VM.Audit \(\*\)
pveum user permissions --output-format json => "Sys.Modify": 1
pveum user token permissions ann@pve ci --path /vms/100 --output-format json => "VM.Audit": 1
pveum acldel /vms --roles Watch --tokens ann@pve!ci --propagate 1
pveum acl delete /vms --roles Watch --users ann@pve --groups ops
pveum acl list --output-format json => \A\[\]
pveum user token delete ann@pve ci --output-format json
! pveum user token remove ann@pve ci => no such token
pveum user tfa list => ^bob@pve:\n +totp: +one
pveum user tfa delete bob@pve --id one
pveum user tfa list bob@pve => \Atotp: +two.*^recovery: +recovery
pveum user tfa delete bob@pve
pveum user tfa list bob@pve => \A\z
pveum pool add shop
pveum pool add shop/web --comment a
pveum pool modify shop --vms 100 --storage nas
pveum pool modify shop/web --vms 100 --allow-move --comment b
pveum pool list --poolid shop/web --type qemu --output-format json => "comment":"b".*"qemu/100"
pveum pool modify shop/web --vms 100 --delete
pveum pool delete shop/web
pveum realm add corp --type openid --issuer-url https://a.example.com --client-id a --client-key b --acr-values c --autocreate --comment d --default --groups-autocreate --groups-claim e --groups-overwrite --prompt login --query-userinfo 0 --scopes email --username-claim email
pveum realm modify corp --issuer-url https://b.example.com --client-id b --client-key c --acr-values d --autocreate 0 --comment e --default 0 --groups-autocreate 0 --groups-claim f --groups-overwrite 0 --query-userinfo 1 --scopes profile --delete prompt
! pveum realm modify corp --comment f --digest 0123 => modified configuration
pveum realm list --noborder => ^corp +openid +e
pveum realm add dir --type ldap --server1 a --base_dn dc=a --user_attr uid --mode ldap => unencrypted
pveum realm add office --type ad --server1 a --domain a
! pveum realm modify corp --sync-defaults-options scope=both => has no such option
! pveum realm modify pve --tfa type=oath => second factor for a whole realm
! pveum realm sync corp --dry-run --enable-new --full --purge --remove-vanished acl --scope both => only LDAP
pveum realm delete corp
pveum roledel Watch
! pveum role delete Watch => does not exist
pveum groupdel ops
pveum group delete dev
pveum userdel ann@pve
pveum user delete bob@pve
pveum user list --output-format json => \A\[\{[^}]*"root@pam"\}\]`)
}

// replications lets a struct embed api.Replications, whose name would otherwise hide the interface's method
// Replications.
type replications = api.Replications

// finishingJobs runs a replication job as a task that succeeds at once.
type finishingJobs struct {
	replications
	tasks api.TaskRunner
}

func (j finishingJobs) RunReplication(ctx context.Context, _ string) (string, error) {
	return j.tasks.RunTask(ctx, "replicate", func(context.Context, func(string, ...any)) error { return nil })
}

func (finishingJobs) ReplicationLog(context.Context, string) ([]string, error) {
	return []string{"copied"}, nil
}

func TestExamplesAndSynopsisOfPvesr(t *testing.T) {
	n := agenttest.NewAPINode(t)
	n.Storage("tank", "")
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: "+n.Allocate("tank", 100)+"\n")
	clitest.Run(t, n.Member.Backend, `
pvesr help --verbose => create-local-job
pvesr create-local-job 100-0 n2 --schedule */5 --rate 10
pvesr disable 100-0
pvesr list => ^100-0 +local/n2 +\*/5 +10 +no
pvesr enable 100-0
pvesr update 100-0 --schedule */00
pvesr list => ^100-0 +local/n2 +\*/00 +10 +yes
pvesr create-local-job 100-1 n3 --schedule daily --comment a --disable --source n1
! pvesr create-local-job 100-2 n3 --remove_job full => cannot be marked for removal
pvesr update 100-1 --comment b --disable 1 --rate 2.5 --source n1 --schedule 'sat..mon 2:30 UTC'
pvesr read 100-1 => comment.*b.*rate.*2.5
pvesr update 100-1 --delete rate,comment
! pvesr update 100-1 --comment c --digest 0123 => modified configuration
! pvesr update 100-1 --source n2 => migrate the guest
pvesr status --guest 100 => ^100-0 +Yes.*^100-1 +No
pvesr update 100-1 --remove_job local
pvesr read 100-1 => remove_job.*local
pvesr delete 100-1 --force
pvesr delete 100-0 --force
pvesr create-local-job 100-0 n2
pvesr read 100-0 => mode.*sync
pvesr delete 100-0 --force
pvesr create-local-job 100-0 n2 --max-loss 60
pvesr delete 100-0 --keep
! pvesr prepare-local-job 100-0 --last_sync 1 => internal
! pvesr finalize-local-job 100-0 --last_sync 1 => internal
! pvesr set-state 100 {} => internal`)
	demo := demotest.New(t)
	demo.AddReplication()
	b := demo.Backend
	b.Replications = finishingJobs{b.Replications, b.TaskRunner}
	clitest.Run(t, b, `
pvesr schedule-now 100-0 => up to date
pvesr run 100-0 => up to date
pvesr run --id 100-0 --verbose => up to date\n.+
pvesr run --mail => --mail has no effect`)
}

func TestExamplesAndSynopsisOfHAManager(t *testing.T) {
	n := agenttest.NewAPINode(t)
	for _, id := range []model.VMID{100, 200, 300, 501} {
		n.Put(model.GuestConfigKey("n1", id), "memory: 64\n")
	}
	n.Put(model.CT.ConfigKey("n1", 102), "memory: 64\n")
	clitest.Run(t, n.Member.Backend, `
ha-manager help --verbose => crm-command
ha-manager add vm:100
ha-manager set vm:100 --state stopped
ha-manager config => ^vm:100\n.*state stopped
ha-manager set vm:100 --state started
ha-manager add vm:501 --state started --max_relocate 2
ha-manager add ct:102
ha-manager add 200 --type vm --comment a --failback 0 --max_restart 3
ha-manager add vm:300
ha-manager set vm:200 --comment b --failback 1 --max_relocate 4 --delete max_restart
ha-manager config --type vm => ^vm:200\n\tcomment b\n.*max_relocate 4
! ha-manager set vm:200 --comment c --digest 0123 => modified configuration
! ha-manager set vm:200 --group near => replaced by rules
! ha-manager groupadd prefer_node1 --nodes n1 => replaced by rules
! ha-manager groupadd mygroup2 -nodes n1,n2 -restricted => replaced by rules
! ha-manager groupset mygroup2 --nofailback => replaced by rules
! ha-manager groupremove mygroup2 => replaced by rules
! ha-manager groupconfig => replaced by rules
ha-manager rules add node-affinity ha-rule-vm100 --resources vm:100 --nodes n1
ha-manager rules set node-affinity ha-rule-vm100 --strict 1
! ha-manager rules add node-affinity priority-cascade --resources vm:200,ct:300 --nodes n1:2,n2:1,n3 => guest 300 is a VM
ha-manager rules add node-affinity priority-cascade --resources vm:200,vm:300 --nodes n1:2,n2:1,n3 --comment a --strict 0 --disable
ha-manager rules set node-affinity priority-cascade --resources vm:200 --nodes n2 --delete comment --disable 1
ha-manager rules add resource-affinity keep-together --affinity positive --resources vm:100,vm:200
ha-manager rules add resource-affinity keep-separate --affinity negative --resources vm:200,vm:300
ha-manager rules set resource-affinity keep-separate --affinity negative --comment apart
! ha-manager rules set resource-affinity keep-separate --comment b --digest 0123 => modified configuration
ha-manager rules list --resource vm:300 --type resource-affinity --noborder --noheader => \Akeep-separate\s*\z
ha-manager rules config --resource vm:300 --type resource-affinity --output-format yaml => comment: apart
ha-manager rules remove keep-together
ha-manager set vm:100 --state disabled
ha-manager remove vm:100
ha-manager remove vm:501 --purge 0`)
	// These commands need the other nodes to be online.
	demo := demotest.New(t)
	demo.SetOnline("n2")
	demo.ShowHAHistory()
	clitest.Run(t, demo.Backend, `
ha-manager status => ^quorum OK
ha-manager status --verbose => full cluster state
ha-manager migrate vm:100 n2
ha-manager relocate vm:100 n2
ha-manager crm-command migrate vm:100 n2
ha-manager crm-command relocate vm:100 n2
ha-manager crm-command stop vm:100 60
ha-manager crm-command node-maintenance enable n2
ha-manager crm-command node-maintenance disable n2
ha-manager crm-command disarm-ha freeze
ha-manager crm-command disarm-ha ignore
ha-manager crm-command arm-ha`)
}
