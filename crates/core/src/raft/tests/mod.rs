//! The promises of Raft, with a test for each.
//!
//! These are the claims of the Raft paper (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm",
//! extended version, 2014). Where the section has a `D`, they are from Ongaro's dissertation (2014). Each claim has the
//! tests that fail if it is broken. Tests in this folder are named by file and function, and others by module.
//! `tests/tidy` checks that all of them exist. Claims about stable storage have no test, because an identity here is
//! one run of a process.
//!
//! | section | claim | test |
//! |---|---|---|
//! | 5.1 | a request of an earlier term is refused, and told the later one | `elections::terms_a_request_of_an_earlier_term_is_refused_and_changes_nothing`, `planes::a_deposed_leaders_messages_are_answered_with_the_term_that_deposed_it` |
//! | 5.1 | a later term makes a leader or a candidate a follower | `elections::terms_a_later_term_makes_a_leader_and_a_candidate_followers` |
//! | 5.2 | servers start as followers, and stay so while they hear from a leader | `elections::servers_start_as_followers_and_stay_so_while_they_hear_from_a_leader`, `planes::an_append_counts_as_a_heartbeat` |
//! | 5.2 | a vote that was granted starts the wait anew | `elections::granting_a_vote_starts_the_wait_anew_and_refusing_one_does_not` |
//! | 5.2 | an election timeout starts a campaign: a new term, its own vote, requests to all others | `elections::an_election_timeout_starts_a_campaign_in_a_new_term_with_its_own_vote_and_a_request_to_every_other`, `golden::an_election` |
//! | 5.2 | one vote a term, first come first served: at most one leader a term | `paper::election_safety_a_voter_votes_once_a_term_and_repeats_its_answer` |
//! | 5.2 | a majority of all makes a leader | `elections::a_candidate_leads_once_a_majority_of_all_has_voted_for_it` |
//! | 5.2 | a new leader sends heartbeats to all at once, and repeats them | `elections::a_new_leader_sends_heartbeats_at_once_and_repeats_them` |
//! | 5.2 | a candidate follows a leader of its term or a later one, and refuses one of an earlier | `elections::a_candidate_follows_a_leader_of_its_own_term_or_a_later_one_and_refuses_one_of_an_earlier` |
//! | 5.2 | a candidate that neither wins nor loses tries again in a new term | `elections::a_candidate_without_a_majority_in_time_tries_again_in_a_new_term` |
//! | 5.2 | random waits keep split votes rare and end them soon | `elections::each_wait_for_a_leader_is_drawn_anew_from_the_same_interval`, `elections::split_votes_end_by_a_new_term_and_other_waits`, `planes::a_vote_that_is_split_is_tried_again_after_the_random_part_alone` |
//! | 5.3 | an entry is committed once a majority has it, and all before it with it, in order | `paper::an_entry_is_committed_once_a_majority_has_it_and_all_before_it_go_first` |
//! | 5.3 | appends go out in parallel; one slow follower holds up nothing | `planes::appends_are_pipelined_up_to_a_limit`, `planes::one_live_follower_of_two_is_contact_enough` |
//! | 5.3 | a leader repeats appends without end, though the client has its answer | `paper::a_leader_offers_committed_entries_until_every_follower_has_them` |
//! | 5.3 | followers learn of the commit index, by heartbeats too | `paper::a_follower_commits_only_through_what_the_append_covers`, `planes::a_heartbeat_commits_only_through_its_matched_entry` |
//! | 5.3 | an append that builds on a missing entry is refused | `paper::log_matching_an_append_after_a_missing_entry_is_answered_with_the_last_possible_match` |
//! | 5.3 | conflicting entries are replaced by the leader's | `paper::log_matching_a_conflicting_entry_is_dropped_with_all_that_follow_it`, `paper::uncommitted_entries_of_a_deposed_leader_are_replaced` |
//! | 5.3 | figure 7: every log becomes the leader's | `paper::figure_7_a_leader_makes_each_of_the_logs_equal_to_its_own` |
//! | 5.3 | conflicts are found by the first entry of the conflicting term | `paper::repair_takes_one_round_trip_for_each_term_in_which_the_logs_differ`, `golden::a_log_repair` |
//! | 5.3 | a leader only appends | `paper::leader_append_only_nothing_makes_a_leader_change_its_own_log` |
//! | 5.4.1 | votes go only to candidates whose log is as recent | `paper::votes_go_only_to_candidates_whose_log_is_as_recent` |
//! | 5.4.2 | figure 8: only entries of the own term are committed by counting | `paper::figure_8_an_entry_of_an_earlier_term_is_not_committed_by_counting` |
//! | 5.4.3 | leader completeness, state machine safety | `paper::leader_completeness_and_state_machine_safety_through_a_chain_of_leaders`, `random::random_faults_break_no_invariant_and_commits_resume_after_repair` |
//! | 5.5 | requests are repeated while one is down | `planes::a_candidate_asks_again_until_it_is_decided_except_nodes_that_have_granted`, `planes::an_append_that_was_lost_is_noticed_by_the_ack_and_else_by_the_clock` |
//! | 5.5 | requests are idempotent | `paper::requests_that_come_twice_are_answered_twice_and_done_once`, `paper::an_old_append_removes_no_later_entry`, `planes::an_old_or_doubled_heartbeat_changes_nothing_and_extends_no_timer` |
//! | 5.6 | heartbeats are well within the election timeout | `elections::times_that_leave_no_room_for_a_lost_heartbeat_are_refused`, `planes::with_a_third_of_the_datagrams_lost_doubled_and_reordered_the_first_leader_stays` |
//! | 6 | a membership is in force when it is appended, and no more when that is undone | `changes::members_change_after_an_own_entry_is_committed_and_one_at_a_time`, `changes::truncation_restores_the_previous_membership` |
//! | 6 | joint: commits take both majorities | `changes::a_joint_membership_commits_by_both_majorities_and_then_its_end_is_appended`, `golden::a_change_of_members` |
//! | 6 | joint: elections take both majorities | `changes::a_joint_election_takes_both_majorities` |
//! | 6 | joint: any server of either set may lead, and entries go to all of both | `changes::any_server_of_either_set_may_lead_and_sends_to_all_of_both` |
//! | 6 | a change outlives the leader that began it | `changes::a_new_leader_ends_the_change_that_its_predecessor_began` |
//! | 6 | new servers catch up without a vote | `changes::learners_get_the_log_and_count_in_no_quorum`, `changes::a_new_voter_must_have_this_terms_log`, `changes::a_process_that_knows_no_members_takes_the_log_and_does_not_vote` |
//! | 6 | a leader that isn't in the new set doesn't count itself, and steps down at its commit | `changes::a_leader_that_takes_itself_out_leads_without_counting_itself_until_that_is_committed` |
//! | 6 | removed servers don't disturb the cluster | `changes::a_removed_voter_is_told_and_does_not_disturb_the_cluster`, `changes::a_voter_removed_while_it_was_cut_off_does_not_disturb_the_cluster_when_it_returns`, `planes::a_node_that_hears_a_leader_does_not_vote_and_adopts_no_term` |
//! | D 4.1 | one change at a time, after an entry of the own term | `changes::members_change_after_an_own_entry_is_committed_and_one_at_a_time` |
//! | 7 | each node compacts by itself, and only what is committed | `paper::a_follower_compacts_by_itself_and_appends_after_compacted_entries_match`, `paper::only_committed_entries_are_compacted` |
//! | 7 | a snapshot has the index and term of its last entry, and the membership there | `paper::a_snapshot_replaces_a_log_that_does_not_reach_it`, `paper::a_snapshot_carries_the_membership_at_its_index` |
//! | 7 | a follower that needs compacted entries gets the snapshot | `paper::a_node_that_lacks_compacted_entries_gets_a_snapshot_and_then_the_rest`, `paper::an_unanswered_snapshot_is_sent_again_after_a_longer_timeout` |
//! | 7 | what follows a snapshot of a prefix is kept | `paper::a_snapshot_of_existing_entries_only_commits_them` |
//! | 7 | a snapshot that contradicts the log replaces all of it | `paper::a_snapshot_that_contradicts_the_log_replaces_all_of_it` |
//! | D 3.10 | transfer: no proposals are taken; the target wins with everything | `planes::transfer_the_successor_takes_over_at_once_with_everything_despite_promises`, `golden::a_transfer` |
//! | D 3.10 | transfer: the target is caught up before it is told | `planes::a_transfer_waits_until_the_successor_has_the_whole_log_and_then_allows_no_leases` |
//! | D 3.10 | transfer: the target campaigns without waiting | `planes::only_a_valid_message_of_the_present_leader_starts_a_campaign` |
//! | D 3.10 | transfer: given up after an election timeout | `planes::a_transfer_is_given_up_after_an_election_timeout_and_its_late_messages_are_void`, `planes::a_leader_whose_successor_falls_silent_steps_down_so_that_a_new_term_ends_the_transfer` |
//! | D 4.2.3, 3.10 | a node that hears a leader refuses votes, unless the leader itself asked for them | `planes::a_leader_refuses_votes_and_keeps_its_promise_after_stepping_down`, `planes::a_vote_that_the_old_leader_asked_for_breaks_a_promise_but_not_the_rule_about_logs` |
//! | D 6.2 | a leader without a quorum for an election timeout steps down | `planes::check_quorum_a_leader_without_contact_steps_down_within_the_election_timeout`, `changes::check_quorum_takes_both_majorities_while_joint` |
//! | D 6.4 | reads wait until an entry of the leader's own term is committed | `planes::a_new_leader_is_ready_once_an_own_entry_is_committed`, `paper::a_log_begins_with_the_membership_and_later_terms_with_a_noop` |
//! | D 6.4 | a read waits until all that was decided before it is applied: a lease counts only from the entry on that gave its holder its roles | `control::lease::the_previous_lease_is_used_until_the_entry_of_the_next_one_is_applied` |
//! | D 6.4.1 | a lease allows for clocks that run at different speeds | `control::lease::a_lease_counts_from_the_request_and_ends_with_the_leaders_contact` |
//! | D 6.4.1 | a lease counts from when the acked heartbeats were sent | `planes::contact_is_the_send_time_of_the_acked_message_and_late_acks_do_not_change_it`, `control::lease::a_lease_counts_from_the_request_and_ends_with_the_leaders_contact` |
//! | D 6.4.1 | no other node leads while a lease may be valid | `planes::while_a_leader_that_is_cut_off_may_have_a_lease_no_other_node_leads`, `control::lease::a_leader_without_recent_contact_grants_nothing` |
//! | D 6.4.1 | no lease while a transfer may force an election | `planes::a_transfer_waits_until_the_successor_has_the_whole_log_and_then_allows_no_leases` |
//! | D 9.6 | a pre-vote raises no term and changes nothing | `paper::a_pre_vote_is_granted_only_for_a_later_term_and_changes_nothing` |
//! | D 9.6 | a pre-vote is granted only to a log as recent, and never by a node that hears a leader | `paper::votes_go_only_to_candidates_whose_log_is_as_recent`, `planes::a_node_that_hears_a_leader_does_not_vote_and_adopts_no_term` |
//! | D 9.6 | a node that was cut off doesn't disturb the cluster when it returns | `planes::pre_vote_a_node_that_was_cut_off_does_not_disturb_the_cluster_when_it_returns` |

mod changes;
mod elections;
mod golden;
mod hostile;
mod lone;
mod paper;
mod planes;
mod random;
