package audit

import (
	"strings"

	"sauh.dev/sauh/internal/core/limits"
)

// allowedKeys names the settings and request parameters whose values are recorded, without a trailing number. Add a key
// only if it cannot hold a secret in any file or request. Free text, commands, URLs with a path and public keys (users
// paste private ones by mistake) can.
const allowedKeys = guestKeys + storageKeys + clusterKeys + backupKeys + accessKeys + networkKeys + cephKeys +
	requestKeys

const guestKeys = ` acpi affinity agent allow-ksm amd-sev arch audio autostart balloon bios boot bootdisk cdrom cicustom
citype ciupgrade ciuser cmode console cores cpu cpulimit cpuunits debug dev efidisk features freeze hookscript hostname
hostpci hotplug hugepages ide intel-tdx ipconfig ivshmem keephugepages keyboard kvm localtime lock machine memory meta
migrate_downtime migrate_speed mp name nameserver net numa onboot ostype parallel parent protection reboot rng rootfs
running-nets-host-mtu runningcpu runningmachine sata scsi scsihw searchdomain serial shares smp snapstate snaptime
sockets spice_enhancements startdate startup swap tablet tags tdf template timezone tpmstate tty unprivileged unused usb
vcpus vga virtio virtiofs vmgenid vmstate vmstatestorage watchdog `

const storageKeys = ` backend base blocksize bucket bwlimit client content content-dirs create-base-path create-subdirs
data-pool disable endpoint export format is_mountpoint krbd late-writes max-protected-backups mkdir monhost mountpoint
namespace nodes options path pool port preallocation prefix prune-backups region saferemove saferemove-stepsize
saferemove_throughput server shared snapshot-as-volume-chain sparse tagged_only thinpool tls type username vgname `

const clusterKeys = ` accept-loss acme acmedomain address after api ask-timeout auth author auto-rebalance cipher
cluster convergence crs delay domain email_from failback failures-to-tolerate fencing fingerprint forward-address
from-address group ha invert-match language mac_prefix match-calendar match-field match-severity max-loss max_relocate
max_restart max_workers memory-overcommit method mgmt migration migration_unsecure mode multipath next-id node
nofailback order password-file rack rate registered-tags remove_job resources restricted schedule site source state
storages strict system tag-style target timeout user-tag-access uuid validation-delay verify-gap weight witness `

const backupKeys = ` all compress dow dumpdir enabled exclude exclude-path fleecing ionice lockwait mailnotification
mailto mailto-user notification-mode performance pigz protected remove repeat-missed starttime stdexcludes stopwait
storage tmpdir verify vmid zstd `

const accessKeys = ` acr-values autocreate base_dn bind_dn capath case-sensitive check-connection client-id default disk
email enable enable-new expire filter firstname group_classes group_dn group_filter group_name_attr groupid groups
groups-autocreate groups-claim groups-overwrite guests issuer-url lastname poolid privs privsep prompt propagate
query-userinfo realm remove-vanished roleid roles scope scopes secure sslversion sync-defaults-options sync_attributes
tokenid tokens user user_attr user_classes userid username-claim users vms `

const networkKeys = ` action alias bind-nics bond-primary bond_mode bond_xmit_hash_policy bridge bridge_ports
bridge_vids bridge_vlan_aware cidr dest dhcp dhcp-dns-server dhcp-range dns dnszone dnszoneprefix dport gateway
guest-port guest_port icmp-type iface ip ipam isolate-ports log mac macro mtu nat nat-allow netmask network peers pos
proto protocol search slaves snat sport subnet tag vlan-id vlan-raw-device vlanaware vnet vxlan-port zone `

const cephKeys = ` auth_client_required auth_cluster_required auth_service_required cluster_network crush_location fsid
host keyring min_size mon_allow_pool_delete mon_host ms_bind_ipv osd_crush_chooseleaf_type osd_memory_target
osd_pool_default_min_size osd_pool_default_size pg_autoscale_mode pg_num public_addr public_network size `

const requestKeys = ` archive delete destroy-unreferenced-disks device devices filename filesystem force forceStop full
id image newid online ostemplate purge raidlevel restart restore revert service sid skiplock snapname start target-disk
target-storage target-vmid targetstorage todisk volume with-local-disks `

// maxValue bounds a recorded value, in bytes.
const maxValue = 512

// Allowed reports whether the values of a setting or parameter are recorded.
func Allowed(key string) bool { return inList(allowedKeys, key) }

func inList(list, key string) bool {
	family := strings.TrimRight(key, "0123456789")
	for allowed := range strings.FieldsSeq(list) {
		if allowed == family {
			return true
		}
	}
	return false
}

// Value returns what may be recorded of the value of a setting or parameter.
func Value(key, value string) string { return setting{key: key, value: value}.shown() }

func (s setting) shown() string {
	if s.hidden() {
		return Hidden
	}
	return limits.CutMiddle(Scrub(s.value), maxValue)
}

func (s setting) hidden() bool {
	return s.policy == never || s.policy == byKey && !Allowed(s.key)
}
