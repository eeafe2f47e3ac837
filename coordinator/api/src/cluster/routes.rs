//! The HTTP operations for coordinators, nodes and the cluster's settings.

use super::{
    admin_token, bucket, ca, database_move, demo, members, nodes, notifications, pools, previews,
    quotas, reservations, settings, settings_file, storage, storage_space, volumes,
};
use crate::server::operations::Access::{Anyone, Certified, Gateways, Open, Tenant};
use crate::server::operations::{Routes, routes};
use crate::server::paths;
use platform_spec::Role::{PlatformAdmin, TenantAdmin, Viewer};

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        Notifications:
        /// List the caller's channels
        /// Platform administrators also get those of the platform team.
        list_channels = GET "/v1/notifications/channels", Anyone(Viewer) => notifications::list;
        /// Show a channel
        show_channel = GET "/v1/notifications/channels/{channel}", Anyone(Viewer) => notifications::show;
        /// Create or replace a channel
        set_channel = PUT "/v1/notifications/channels/{channel}", Anyone(Viewer) => notifications::set;
        /// Remove a channel and its undelivered notifications
        remove_channel = DELETE "/v1/notifications/channels/{channel}", Anyone(Viewer) => notifications::remove;
        /// Send a test message
        /// The message bypasses the channel's queue and is not retried.
        test_channel = POST "/v1/notifications/channels/{channel}/test", Anyone(Viewer) => notifications::test;
        /// Show the mail server and the allowed private networks
        show_notification_settings = GET "/v1/notifications/settings", Anyone(PlatformAdmin)
            => notifications::settings;
        /// Set the mail server
        set_mail_server = PUT "/v1/notifications/mail-server", Anyone(PlatformAdmin)
            => notifications::set_mail_server;
        /// Remove the mail server
        remove_mail_server = DELETE "/v1/notifications/mail-server", Anyone(PlatformAdmin)
            => notifications::remove_mail_server;
        /// Allow or deny webhook access to a private network
        allow_network = POST "/v1/notifications/networks", Anyone(PlatformAdmin) => notifications::allow_network;

        Costs:
        /// Simulate setting or removing a budget
        preview_budget = POST "/v1/budgets/{budget}/preview", Anyone(PlatformAdmin) => previews::budget;

        Nodes:
        /// List nodes
        list_nodes = GET "/v1/nodes", Anyone(Viewer) => nodes::list;
        /// Show a node with its devices
        show_node = GET "/v1/nodes/{node}", Anyone(Viewer) => nodes::show;
        /// Stop scheduling new runs on a node
        cordon_node = POST "/v1/nodes/{node}/cordon", Anyone(PlatformAdmin) => nodes::cordon;
        /// Allow new runs on a node again
        uncordon_node = POST "/v1/nodes/{node}/uncordon", Anyone(PlatformAdmin) => nodes::uncordon;
        /// Cordon a node, and stop its remaining runs after a deadline
        drain_node = POST "/v1/nodes/{node}/drain", Anyone(PlatformAdmin) => nodes::drain;
        /// Quarantine a device
        quarantine_device = POST "/v1/nodes/{node}/quarantine", Anyone(PlatformAdmin) => nodes::quarantine;
        /// Return a quarantined device to service
        release_device = POST "/v1/nodes/{node}/release", Anyone(PlatformAdmin) => nodes::release;
        /// Give up a lost node, so that its runs can start elsewhere
        /// Do this only if the node is certainly off: it may still execute the runs.
        give_up_node = POST "/v1/nodes/{node}/give-up", Anyone(PlatformAdmin) => nodes::give_up;
        /// List current and future reservations
        list_reservations = GET "/v1/reservations", Anyone(Viewer) => reservations::list;
        /// Reserve nodes for maintenance, or GPUs for a tenant
        create_reservation = POST "/v1/reservations", Anyone(PlatformAdmin) => reservations::create;
        /// Show a reservation with the runs on its GPUs
        show_reservation = GET "/v1/reservations/{reservation}", Anyone(Viewer) => reservations::show;
        /// Cancel a reservation, or end it early
        delete_reservation = DELETE "/v1/reservations/{reservation}", Anyone(PlatformAdmin) => reservations::delete;

        Tenants:
        /// List tenants
        list_tenants = GET "/v1/tenants", Anyone(Viewer) => settings::tenants;
        /// Create a tenant
        create_tenant = POST "/v1/tenants", Anyone(PlatformAdmin) => settings::create_tenant;
        /// Change a tenant
        change_tenant = PUT "/v1/tenants/{tenant}", Anyone(PlatformAdmin) => settings::set_tenant;
        /// Lift a container restriction for a tenant's runs
        allow_exception = PUT "/v1/tenants/{tenant}/exceptions/{exception}", Anyone(PlatformAdmin) => settings::allow;
        /// Reinstate a container restriction
        remove_exception = DELETE "/v1/tenants/{tenant}/exceptions/{exception}", Anyone(PlatformAdmin)
            => settings::disallow;
        /// List quotas with their current use
        list_quotas = GET "/v1/quotas", Anyone(Viewer) => settings::quotas;
        /// Set or remove a quota
        /// A tenant administrator can only divide their tenant's quota among the tenants below it.
        set_quota = PUT "/v1/quotas", Anyone(TenantAdmin) => settings::set_quota;
        /// Change a tenant's limits on users, CPUs and memory
        /// A tenant administrator cannot raise or remove the limits of their own tenant.
        set_usage_limits = PUT "/v1/quotas/limits", Tenant(TenantAdmin) => quotas::limits::set;
        /// Simulate setting or removing a quota
        /// Returns the effect on live runs, and on the waits of recent runs.
        preview_quota = POST "/v1/quotas/preview", Anyone(TenantAdmin) => previews::quota;
        /// List pools
        list_pools = GET "/v1/pools", Anyone(Viewer) => pools::list;
        /// Create or change a pool
        set_pool = PUT "/v1/pools/{pool}", Anyone(PlatformAdmin) => pools::set;
        /// List the volumes that the caller may use
        list_volumes = GET "/v1/volumes", Anyone(Viewer) => volumes::list;
        /// Show a volume
        get_volume = GET "/v1/volumes/{volume}", Tenant(Viewer) => volumes::show;
        /// Create or change a volume
        set_volume = PUT "/v1/volumes/{volume}", Anyone(PlatformAdmin) => volumes::set;
        /// Delete a volume, but not its files
        delete_volume = DELETE "/v1/volumes/{volume}", Anyone(PlatformAdmin) => volumes::delete;
        /// Export the settings as TOML
        export_settings = GET "/v1/settings", Anyone(PlatformAdmin) => settings_file::handlers::export;
        /// Apply a settings file
        ///
        /// Makes all of the file's changes, or none. The message of an error in the file starts with its line.
        apply_settings = PUT "/v1/settings", Anyone(PlatformAdmin) => settings_file::handlers::apply;
        /// Show the policy
        show_policy = GET "/v1/policy", Anyone(Viewer) => settings::policy;
        /// Replace the policy
        set_policy = PUT "/v1/policy", Anyone(PlatformAdmin) => settings::set_policy;
        /// Test a policy against past submissions
        test_policy = POST "/v1/policy/test", Anyone(PlatformAdmin) => settings::test_policy;

        Cluster:
        /// Show the coordinators
        show_cluster = GET paths::CLUSTER, Anyone(Viewer) => members::show;
        /// Create a join token for a coordinator or an agent
        create_join_token = POST "/v1/cluster/tokens", Anyone(PlatformAdmin) => members::create_token;
        /// Make another coordinator the leader
        set_leader = POST "/v1/cluster/leader", Anyone(PlatformAdmin) => members::set_leader;
        /// Show the certificate authority and the progress of its rotation
        show_ca = GET "/v1/cluster/ca", Anyone(PlatformAdmin) => ca::show;
        /// Begin to rotate the certificate authority
        rotate_ca = POST "/v1/cluster/ca/rotate", Anyone(PlatformAdmin) => ca::rotate;
        /// Stop trusting the previous certificate authority
        /// The response is 409 while coordinators, nodes or runs depend on it.
        finish_ca_rotation = POST "/v1/cluster/ca/finish", Anyone(PlatformAdmin) => ca::finish;
        /// Download a backup of the replicated state
        /// `platform cluster restore` reads it.
        read_snapshot = GET "/v1/cluster/snapshot", Anyone(PlatformAdmin) => members::snapshot;
        /// Download a consistent dump of the database
        /// `platform cluster backup create` saves it after the snapshot.
        read_database = GET "/v1/cluster/database", Anyone(PlatformAdmin) => storage::database;
        /// Start or resume moving the database from SQLite to PostgreSQL
        move_database = POST "/v1/storage/database-move", Anyone(PlatformAdmin) => database_move::start;
        /// Show the progress of moving the database
        show_database_move = GET "/v1/storage/database-move", Anyone(PlatformAdmin) => database_move::status;
        /// Fill an empty `platform up` with sample data
        /// The platform restarts after the response. A platform that has data returns 409.
        add_sample_data = POST "/v1/demo", Anyone(PlatformAdmin) => demo::fill;
        /// List all stored files, for a backup
        list_stored_files = GET "/v1/cluster/files", Anyone(PlatformAdmin) => storage::files;
        /// Get the size of stored files by tenant and kind
        read_storage_usage = GET "/v1/storage/usage", Anyone(Viewer) => storage_space::usage;
        /// Set or remove a storage quota
        set_storage_quota = PUT "/v1/storage/quotas", Anyone(PlatformAdmin) => storage_space::set_quota;
        /// Delete stored files that nothing refers to
        collect_garbage = POST "/v1/storage/gc", Anyone(PlatformAdmin) => storage_space::collect;
        /// Pause garbage collection
        /// A new leader forgets the pause, so repeat the request every 15 seconds.
        pause_garbage_collection = PUT "/v1/storage/gc/pause", Anyone(PlatformAdmin) => storage_space::pause;
        /// Count the files in the bucket and on the coordinators' disks
        count_files = GET "/v1/storage/files", Anyone(PlatformAdmin) => bucket::counts;
        /// Store all files in a bucket
        /// Existing files are moved in the background. The response is 409 if another installation uses the prefix.
        set_bucket = PUT "/v1/storage/files", Anyone(PlatformAdmin) => bucket::attach;
        /// Remove a coordinator from the cluster
        /// The response is 409 if it has, or may have, the last copy of a file.
        remove_coordinator = DELETE "/v1/cluster/coordinators/{coordinator}", Anyone(PlatformAdmin) => members::remove;
        /// Revoke the certificate of a node's agent
        revoke_agent = DELETE "/v1/cluster/agents/{node}", Anyone(PlatformAdmin) => members::revoke;

        Gateways:
        /// Issue the client certificate that a gateway uses to reach replicas
        certify_gateway = POST "/v1/routes/certificate", Gateways => members::certify_gateway;
    }
}

pub(crate) fn tokenless_routes() -> Routes {
    routes! {
        Cluster:
        /// Read the cluster's CA certificate
        show_authority = GET "/v1/authority", Open => members::authority;
        /// Join the cluster with a join token
        join_cluster = POST "/v1/join", Open => members::join;
        /// Renew a certificate
        renew_certificate = POST "/v1/certificates", Certified => members::renew;
        /// Announce the address and version of a coordinator that has started
        announce_coordinator = PUT "/v1/cluster/self", Certified => members::announce;
        /// Compare a node's CAs and coordinator addresses with the cluster's
        sync_node_trust = POST "/v1/cluster/trust", Certified => ca::sync_node;
        /// Register an administrator token with the keys of a coordinator
        create_admin_token = POST "/v1/cluster/admin-token", Certified => admin_token::create;
    }
}
