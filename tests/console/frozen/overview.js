import { freeze } from "/app.js";
import picture from "/frozen/healthy.json" with { type: "json" };

const markup = "<img src=x onerror=alert(1)>";
const group = { voters: [1, 2, 3], standbys: [], desired: [1, 2, 3], pinned: false, progress: "" };
const standby = { ...picture.focus.replicas[0], node: 4, role: "standby", slots: "------cccccv" };

freeze({
  ...picture,
  focus: { ...picture.focus, replicas: [...picture.focus.replicas, standby] },
  members: {
    nodes: [1, 2, 3, 4],
    groups: [
      { ...group, id: 0 },
      { ...group, id: 1, standbys: [4], desired: [1, 2, 4], progress: "waits for n4 to get the state" },
      { ...group, id: 2, pinned: true },
    ],
    waiting: ["replicas will be spread over the nodes: the members of group 1 are changing"],
  },
  activity: {
    expiring: [
      { key: "nightly", ttl_s: 11, version: 412, holder: "process 7310 on web-3" },
      { key: markup, ttl_s: 1800, version: 9, holder: "" },
    ],
    watchers: 1204,
    watched: [
      { key: "config/", prefix: true, watchers: 12 },
      { key: "", prefix: true, watchers: 1 },
      { key: markup, prefix: false, watchers: 1 },
    ],
    snapshot: {
      id: "1f0c9d52",
      groups: [
        { group: 1, state: "kept", closed_us: [0, 2100] },
        { group: 2, state: "kept", closed_us: [400, 2600] },
      ],
    },
  },
});
