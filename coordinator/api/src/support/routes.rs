//! The HTTP operations for support and adoption.

use super::{adoption, adoption_report, buddies, calendar, friction, help, people};
use crate::server::operations::Access::{Anyone, User};
use crate::server::operations::{Routes, routes};
use platform_spec::Role::{PlatformAdmin, Viewer};

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        Costs:
        /// Report how much GPU time is used by runs, and how much by other processes
        report_adoption = GET "/v1/adoption", Anyone(PlatformAdmin) => adoption::adoption;
        /// Report the five adoption metrics for a week or a quarter
        /// Only platform administrators get names of people, and the report of a quarter.
        report_adoption_figures = GET "/v1/adoption/report", Anyone(Viewer) => adoption_report::report;
        /// List the manual entries of the adoption report
        list_adoption_notes = GET "/v1/adoption/notes", Anyone(PlatformAdmin) => people::notes;
        /// Record deployments, experiments or help requests that happened outside the platform
        add_adoption_note = POST "/v1/adoption/notes", Anyone(PlatformAdmin) => people::add_note;
        /// Remove a manual entry of the adoption report
        remove_adoption_note = DELETE "/v1/adoption/notes/{note}", Anyone(PlatformAdmin) => people::remove_note;
        /// List engineers, whether imported or known through SSO
        list_people = GET "/v1/people", Anyone(PlatformAdmin) => people::list;
        /// Add engineers to the directory, or update them
        /// The first import counts for past weeks too. Later ones take effect from now on.
        import_people = POST "/v1/people", Anyone(PlatformAdmin) => people::import;
        /// Show the adoption data recorded about a person
        show_person = GET "/v1/people/{user}", Anyone(PlatformAdmin) => people::show;
        /// Stop counting a person as an engineer
        remove_person = DELETE "/v1/people/{user}", Anyone(PlatformAdmin) => people::remove;
        /// Show the adoption data recorded about the caller
        show_own_record = GET "/v1/whoami/record", Anyone(Viewer) => people::show_own;

        Support:
        /// Ask the platform team for help
        /// The request keeps a copy of the run's explanation and of the end of its log. The caller must be allowed to see
        /// the run.
        ask_for_help = POST "/v1/help", Anyone(Viewer) => help::ask;
        /// List open requests for help
        /// Platform administrators see all requests, others their own.
        list_help_requests = GET "/v1/help", Anyone(Viewer) => help::list;
        /// Show a request for help
        show_help_request = GET "/v1/help/{request}", User => help::show;
        /// Close a request for help
        close_help_request = POST "/v1/help/{request}/close", User => help::close;
        /// List buddies and volunteers
        /// Platform administrators see all, others only what concerns themselves.
        list_buddies = GET "/v1/buddies", Anyone(Viewer) => buddies::list;
        /// Give a user a buddy
        set_buddy = PUT "/v1/buddies/{user}", Anyone(PlatformAdmin) => buddies::set;
        /// Add a volunteer to be assigned as a buddy to new users
        add_volunteer = PUT "/v1/volunteers/{user}", Anyone(PlatformAdmin) => buddies::volunteer;
        /// Remove a volunteer and their buddy assignments
        remove_volunteer = DELETE "/v1/volunteers/{user}", Anyone(PlatformAdmin) => buddies::withdraw;
        /// List the events of the platform team's calendar
        list_calendar = GET "/v1/calendar", Anyone(Viewer) => calendar::list;
        /// Add an event to the calendar
        /// Its `start` may also be `now`.
        add_calendar_event = POST "/v1/calendar", Anyone(PlatformAdmin) => calendar::add;
        /// Remove an event from the calendar
        /// The response lists the events that are left.
        remove_calendar_event = DELETE "/v1/calendar/{event}", Anyone(PlatformAdmin) => calendar::remove;
        /// Get the event to announce to the caller
        /// Returns an event at most once a week for each `place`.
        take_calendar_notice = POST "/v1/calendar/notice", Anyone(Viewer) => calendar::notice;
        /// Report user friction by cause
        report_friction = GET "/v1/friction", Anyone(PlatformAdmin) => friction::report;
        /// Record the caller's friction events
        /// Sent by the CLI. Events are dropped while collection is disabled.
        add_friction = POST "/v1/friction", Anyone(Viewer) => friction::add;
        /// Enable or disable the collection of friction events
        switch_friction = PUT "/v1/friction/counting", Anyone(PlatformAdmin) => friction::set_enabled;
    }
}
