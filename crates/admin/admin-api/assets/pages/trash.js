// The deleted volumes that can still be recovered.

import { h } from "../dom.js";
import { bytes, capital, count, duration } from "../format.js";
import { recover } from "../forms/volumes.js";
import { claimNoun, isKubernetes, watch, watchIfServed } from "../store.js";
import { numberColumn, table } from "../table.js";
import { backToClaims, empty, heading, moment } from "../widgets.js";

export function trashPage() {
  const deleted = watch("admin", { type: "volume", action: "list-deleted" })?.volumes;
  const claims = isKubernetes() ? watchIfServed("deleted-claims") : null;
  const former = new Map(claims?.map((claim) => [claim.volume_id, claim]));
  const title = (volume) => former.get(volume.id)?.claim ?? volume.name;
  const rows = deleted?.filter((volume) => volume.deleted_at).toSorted((a, b) => b.deleted_at - a.deleted_at);
  return [
    backToClaims(),
    heading("Trash", `Deleted ${claimNoun()}s that can still be recovered`),
    h(
      ".card",
      table({
        name: "deleted volumes",
        // Until the claims are known, a recovery would leave the claim out.
        rows: claims === undefined ? undefined : rows,
        key: (volume) => volume.id_exact,
        columns: [
          {
            title: capital(claimNoun()),
            cell: (volume) => [h("span.name", title(volume)), former.has(volume.id) && h("small", volume.name)],
            sort: title,
          },
          numberColumn("Deleted", "deleted_at", moment),
          numberColumn("Files", "inodes", count),
          numberColumn("Data", "used_bytes", bytes),
          { ...numberColumn("Recoverable for", "trash_seconds_left", duration), cell: timeInTrash },
          { title: "Actions", kind: "buttons", cell: (volume) => recover(volume, former.get(volume.id)) },
        ],
        search: (volume) => [title(volume), volume.name],
        blank: empty("claims", "The trash is empty"),
      }),
    ),
  ];
}

function timeInTrash({ trash_seconds_left, early_purge }) {
  if (early_purge === "imminent") return "moments: the disks are full";
  return duration(trash_seconds_left) + (early_purge ? ", or until writes need its space" : "");
}
