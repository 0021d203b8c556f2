//! The oracle's operations on paused views, whose rows stand still while the log and the code change.

use std::collections::BTreeMap;

use harness::cluster::SOON;
use harness::http::Request;
use harness::{contracts, views, wait};
use rand::RngExt as _;
use serde_json::Value;

use super::fold::{VIEWS, parse_position};
use super::operations::Run;
use super::reader::{self, Answer};
use crate::views::bills::{put_source, rows};

const PEOPLE: &str = "bill_people";

impl Run {
    /// Pauses views at all nodes, once they have every event.
    pub(super) fn pause(&self, views: &[&str]) {
        for view in views {
            for node in self.nodes() {
                rows(&self.cluster, node, view);
            }
        }
        self.operate(views, "pause");
    }

    fn operate(&self, views: &[&str], action: &str) {
        for view in views {
            let request = Request::new("POST", &format!("/v1/projections/{view}/{action}"));
            for node in self.nodes() {
                self.cluster.store_at(node, &request);
            }
        }
    }

    /// Reads all views while they are paused, after some writes and `meanwhile`.
    pub(super) fn while_paused(&mut self, meanwhile: fn(&mut Self)) {
        let names = VIEWS.map(|it| it.name);
        self.pause(&names);
        self.write();
        meanwhile(self);
        let present = views::present(&mut self.http());
        let heard: BTreeMap<u64, u64> = present.iter().map(|it| parse_position(it)).collect();
        for view in names {
            for node in self.nodes() {
                self.await_paused(node, view, &heard);
                let answer = Answer::read(self, view, node, &Request::get(&reader::target(view)));
                let heard = Some(heard.clone());
                self.answers.push(Answer { heard, ..answer });
            }
        }
        self.operate(&names, "resume");
    }

    /// Waits until a node knows of the pause, and of the events up to the positions `heard`.
    fn await_paused(&self, node: u64, view: &str, heard: &BTreeMap<u64, u64>) {
        let request = Request::get(&format!("/v1/projections/{view}"));
        wait::until("a node has heard of all events", SOON, || {
            let status = self.cluster.store_at(node, &request).json();
            let knows = |(shard, number): (&u64, &u64)| {
                status["shards"][*shard as usize]["committed"].as_u64() >= Some(*number)
            };
            (status["state"] == "paused" && heard.iter().all(knows)).then_some(())
        });
    }

    /// The pause keeps the rebuild from ending, so the stored rows still have the column.
    pub(super) fn hide_while_paused(&mut self) {
        let store = match self.random.random_ratio(1, 2) {
            true => "store: 'reports',",
            false => "",
        };
        let deploy = |run: &Self, is_hidden: bool| {
            let source = format!(
                "export default {{api: 3, views: {{{PEOPLE}: {{from: 'bill', key: 'id', {store}
                   columns: {{id: 'text', person: {{type: 'text', hidden: {is_hidden}}}}}}}}}}};"
            );
            let source = contracts::reading(&source, "bills");
            run.cluster.store_at(1, &put_source("people", source));
        };
        deploy(self, false);
        self.pause(&[PEOPLE]);
        deploy(self, true);
        self.write();
        let get = |rest: &str| Request::get(&format!("/v1/views/{PEOPLE}{rest}"));
        for node in self.nodes() {
            let page = wait::until("a node has the new definition", SOON, || {
                let page = self.cluster.send(node, &get("")).json();
                (page["lag"]["outdated"] == true).then_some(page)
            });
            let context = format!("node {node} after {:?}", self.done);
            let row = &page["rows"][0];
            assert!(row["id"].is_string(), "{context}: {page}");
            assert_eq!(row.get("person"), None::<&Value>, "{context}");
            for query in ["?person=ada", "?sort=person", "?group[by]=person"] {
                let answer = self.cluster.send(node, &get(query));
                assert_eq!(answer.status, 400, "{query} at {context}");
            }
        }
        self.operate(&[PEOPLE], "resume");
    }
}
